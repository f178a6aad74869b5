"""Fixtures for the tests of the command line."""

from collections.abc import Iterator

import pytest

from tests.cli.helpers import Shell
from tests.client.harness import InspectedCluster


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
