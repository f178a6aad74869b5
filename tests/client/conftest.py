"""Fixtures that run a scenario with both the blocking and the asyncio client."""

from collections.abc import Iterator

import pytest

from tests.client.harness import AsyncDriver, Driver, InspectedCluster, SyncDriver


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
