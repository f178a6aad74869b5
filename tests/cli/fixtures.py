"""Fixtures: a runner of commands against an empty cluster, and a client of that cluster."""

from collections.abc import Iterator

import pytest

from raftcoord.client import Client
from tests.cli.helpers import Cli
from tests.client.harness import InspectedCluster


@pytest.fixture
def cli() -> Iterator[Cli]:
    with InspectedCluster() as here:
        yield Cli(here)


@pytest.fixture
def client(cli: Cli) -> Iterator[Client]:
    with cli.here.client() as opened:
        yield opened
