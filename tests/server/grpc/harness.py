"""An in-memory server with a gRPC client."""

from contextlib import asynccontextmanager

import pytest

from cluster.harness.grpc_client import Ended, connected
from tests.server.harness import served

ALL = {"key": b"\0", "range_end": b"\0"}


@asynccontextmanager
async def serving(**options):
    async with served(**options) as server, connected(server.port) as client:
        yield server, client


async def status(awaitable):
    """Return the code and the text with which a call ends."""
    with pytest.raises(Ended) as caught:
        await awaitable
    return caught.value.args


async def put(client, key, value=b""):
    return (await client("Put", key=key, value=value))["header"]["revision"]


async def create(stream, **fields):
    """Create a watch on a stream that has no unread message."""
    await stream.send({"create_request": fields})
    return await stream.receive()


def watch_count(server):
    return len(server.gateway.watches.of_keys)
