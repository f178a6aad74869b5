"""Fixtures and settings that pytest loads automatically when raftcoord is installed."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from raftcoord.client import Client
    from raftcoord.testing import MemoryCluster

_RISING_TOKENS = "raftcoord_rising_tokens"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declare the settings."""
    meaning = "start the tokens of raftcoord_cluster from the clock, above those of earlier tests"
    parser.addini(_RISING_TOKENS, meaning, type="bool", default=False)


def pytest_configure(config: pytest.Config) -> None:
    """Apply the settings. Without this hook, a conftest.py can still import the fixtures."""
    if config.getini(_RISING_TOKENS):
        from raftcoord.testing.rising_tokens import RisingTokens

        config.pluginmanager.register(RisingTokens(), _RISING_TOKENS)


@pytest.fixture
def raftcoord_cluster(pytestconfig: pytest.Config) -> Iterator[MemoryCluster]:
    """Provide a new `MemoryCluster` for each test.

    Its first token is 1. With the pytest setting `raftcoord_rising_tokens = true`, it is the time
    in microseconds, and exceeds the tokens of earlier tests and runs. Such tokens need a 64-bit
    column. Workers of pytest-xdist have separate clusters, so each needs its own database.
    """
    from raftcoord.testing import MemoryCluster  # only tests that use it pay for it

    rising = pytestconfig.pluginmanager.get_plugin(_RISING_TOKENS)
    with rising.cluster() if rising else MemoryCluster() as cluster:
        yield cluster


@pytest.fixture
def raftcoord_client(raftcoord_cluster: MemoryCluster) -> Iterator[Client]:
    """Provide a `Client` of `raftcoord_cluster`."""
    with raftcoord_cluster.client() as client:
        yield client
