"""A second process's view of the ring."""

from collections.abc import Iterator

import pytest

from raftcoord.client import Ring
from tests.client.harness import Driver


@pytest.fixture
def elsewhere(driver: Driver) -> Iterator[Ring]:
    """Provide ring `r` of another client."""
    with driver.cluster.client() as client:
        yield client.ring("r")
