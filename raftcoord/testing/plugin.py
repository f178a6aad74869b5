"""Fixtures that pytest loads automatically when raftcoord is installed."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from raftcoord.client import Client
    from raftcoord.testing import MemoryCluster


@pytest.fixture
def raftcoord_cluster() -> Iterator[MemoryCluster]:
    """Provide a new `MemoryCluster` for each test."""
    from raftcoord.testing import MemoryCluster  # only tests that use it pay for it

    with MemoryCluster() as cluster:
        yield cluster


@pytest.fixture
def raftcoord_client(raftcoord_cluster: MemoryCluster) -> Iterator[Client]:
    """Provide a `Client` of `raftcoord_cluster`."""
    with raftcoord_cluster.client() as client:
        yield client
