"""Fixtures that run a scenario with both the blocking and the asyncio client."""

from collections.abc import Iterator

import pytest

from raftcoord.client import Client
from raftcoord.client.core import Core
from raftcoord.client.runtime import exits
from tests.client.harness import AsyncDriver, Driver, InspectedCluster, SyncDriver
from tests.client.simulated import Scene, simulated_scene
from tests.client.virtual import VirtualWorld, virtual_world


@pytest.fixture(params=[AsyncDriver, SyncDriver], ids=["async", "sync"])
def driver(request: pytest.FixtureRequest) -> Iterator[Driver]:
    """Provide a driver for each kind of client, with a new cluster."""
    with InspectedCluster() as cluster:
        yield request.param(cluster)


@pytest.fixture
def cluster() -> Iterator[InspectedCluster]:
    """Provide an in-memory cluster."""
    with InspectedCluster() as opened:
        yield opened


@pytest.fixture
def scene() -> Iterator[Scene]:
    """Provide a simulated cluster in virtual time."""
    with simulated_scene() as opened:
        yield opened


@pytest.fixture(autouse=True)
def _stop_leftover_clients() -> Iterator[None]:
    """Stop the clients that a test leaves running, whose warnings a later test would capture."""
    earlier = exits.holders()
    yield
    for holder in exits.holders():
        if isinstance(holder, Core) and holder not in earlier:
            holder.background.stop()


@pytest.fixture
def client(cluster: InspectedCluster) -> Iterator[Client]:
    """Provide a blocking client of `cluster`."""
    with cluster.client() as opened:
        yield opened


@pytest.fixture
def world() -> Iterator[VirtualWorld]:
    """Provide a node and its clients in virtual time."""
    with virtual_world() as opened:
        yield opened
