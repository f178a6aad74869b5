"""Fixtures: a runner of commands against an empty cluster, and clients of that cluster."""

from collections.abc import Iterator

import pytest

from raftcoord.client import Client
from raftcoord.client.extensions import request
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


@pytest.fixture
def admin(cli: Cli, client: Client) -> Iterator[Client]:
    """Turn access control on, and return a client that may do everything."""
    begun = request(client, "POST", "/v1/access:begin", {"identity": "admin"}).value
    with cli.here.client(credential=begun["credential"]) as opened:
        yield opened


def credential_of(admin: Client, name: str, *rules: str) -> str:
    """Create an identity with rules such as `read locks shop/`, and return its credential."""
    parsed = [dict(zip(("verb", "kind", "prefix"), rule.split(), strict=False)) for rule in rules]
    request(admin, "PUT", f"/v1/roles/{name}", {"rules": parsed})
    request(admin, "PUT", f"/v1/identities/{name}", {"roles": [name]})
    return request(admin, "POST", f"/v1/identities/{name}/credentials").value["credential"]
