"""Fixtures for the tests of the command line."""

from collections.abc import Iterator
from typing import Any

import pytest

from raftcoord.cli.cluster import asking
from raftcoord.client import Unavailable
from tests.cli.helpers import Shell
from tests.client.harness import InspectedCluster


@pytest.fixture(autouse=True)
def _imaginary_peer_is_down(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep `raftcoord cluster` from the peer that a `ControlledNode` lists, but does not run."""
    read_node = asking.read_node

    def read(url: str, path: str, **options: Any) -> Any:
        if url == "http://127.0.0.1:8081":
            raise Unavailable("down")
        return read_node(url, path, **options)

    monkeypatch.setattr(asking, "read_node", read)


@pytest.fixture
def here() -> Iterator[InspectedCluster]:
    """Provide an in-memory cluster."""
    with InspectedCluster() as opened:
        yield opened


@pytest.fixture
def shell() -> Iterator[Shell]:
    """Provide a runner of commands, with a new in-memory cluster and a client of it."""
    with InspectedCluster() as cluster, cluster.client() as client:
        yield Shell(cluster.address, client)
