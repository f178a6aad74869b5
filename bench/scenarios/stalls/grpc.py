"""gRPC's largest messages, and the most frames and calls that a connection may send."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from bench.errors import BenchError
from bench.load.keys import VALUE, key
from bench.scenarios.stalls.keys import put_all, span
from bench.scenarios.stalls.routes import DAY, KEY, LARGEST_VALUE
from bench.scenarios.stalls.run import Run
from cluster.harness.grpc_client import Ended, GrpcClient, connected
from raftcoord.commands import KeyBounds
from raftcoord.server.gateway.watches.feed import MAX_KEY_WATCHES
from raftcoord.server.grpc.connection import MAX_HEADER_BYTES
from raftcoord.server.grpc.limits import SHORT_CALLS
from raftcoord.server.grpc.messages import encode
from raftcoord.server.grpc.services import METHODS
from raftcoord.server.handling.request import MAX_BODY
from raftcoord.server.routes.etcd.results import MAX_KEYS

CONNECTIONS = 8
FLOOD = 20_000
"""Number of small frames or messages."""


async def _call(client: GrpcClient, method: str, message: dict[str, Any] | bytes) -> bytes:
    return await (await client.start(method, message)).receive_encoded()


async def grpc_requests(run: Run) -> None:
    """Send the requests that are the most expensive to decode."""
    operation = encode("TxnRequest", {"success": [{"request_range": {}}]})
    async with connected(run.port) as client:
        async with run.case("gRPC: the largest put"):
            await _call(client, "Put", {"key": KEY.encode(), "value": LARGEST_VALUE})
        for name, unit in (("empty fields", b"\x0a\0"), ("operations", operation)):
            async with run.case(f"gRPC: a megabyte of {name} for each method"):
                for method in METHODS:
                    call = await client.start(method, unit * (MAX_BODY // len(unit)))
                    if METHODS[method].counts_as:
                        await client("Status")
                    else:
                        with suppress(Ended):
                            await call.receive_encoded()


async def grpc_floods(run: Run) -> None:
    """Send many small frames, calls and messages at once."""

    async def most_calls() -> None:
        async with connected(run.port) as client:
            await asyncio.gather(*(client("Put", key=b"flood") for _ in range(SHORT_CALLS)))

    async with run.case(f"gRPC: the most calls on each of {CONNECTIONS} connections"):
        await asyncio.gather(*(most_calls() for _ in range(CONNECTIONS)))
    async with run.case("gRPC: pings"), connected(run.port) as client:
        for _ in range(FLOOD):
            client.h2.ping(bytes(8))
        await client("Status")
    async with run.case("gRPC: cancelled calls"), connected(run.port) as client:
        for _ in range(FLOOD):
            client.h2.reset_stream(client.open("Put").number)
        with suppress(Ended):
            await client("Status")
    padding = "0" * 4 * MAX_HEADER_BYTES
    async with run.case("gRPC: a large header"), connected(run.port, padding=padding) as client:
        with suppress(Ended):
            await client("Status")
    async with run.case("gRPC: keepalives on one stream"), connected(run.port) as client:
        renewal = encode("Lease", {"ID": (await client("LeaseGrant", TTL=DAY))["ID"]})
        call, count = client.open("LeaseKeepAlive"), FLOOD // 5
        await call.write((len(renewal).to_bytes(5) + renewal) * count)
        for _ in range(count):
            await call.receive_encoded()
    async with run.case("gRPC: the most watches on one stream"), connected(run.port) as client:
        call = client.open("Watch")
        for _ in range(MAX_KEY_WATCHES):
            await call.send({"create_request": {"key": b"flood"}})
            if reason := (await call.receive()).get("cancel_reason"):
                raise BenchError(f"a watch was rejected: {reason}")
        await client("Put", key=b"flood")
        for _ in range(MAX_KEY_WATCHES):
            await call.receive_encoded()


async def grpc_keys(run: Run) -> None:
    """Ask for the largest responses."""
    count = KeyBounds.COMMIT_BYTES // KeyBounds.VALUE_BYTES - 1
    large = [b"large/%d" % number for number in range(count)]
    async with connected(run.port) as client:
        async with run.case("keys are stored for gRPC"):
            small = [key(number) for number in range(MAX_KEYS)]
            await put_all(run, small, KeyBounds.COMMIT_OPERATIONS, value=VALUE)
            await put_all(run, large, 1, value=LARGEST_VALUE)
        async with run.case(f"gRPC: a range and an election of {MAX_KEYS:,} keys"):
            await _call(client, "Range", span("bench/"))
            await _call(client, "Leader", {"name": b"bench"})
        async with run.case("gRPC: a transaction reads 63 of the largest values"):
            await _call(client, "Txn", {"success": [{"request_range": span("large/")}]})
        async with run.case("gRPC: a watched commit rewrites 63 of the largest values"):
            watch = await client.start("Watch", {"create_request": span("large/")})
            await watch.receive_encoded()
            puts = [{"request_put": {"key": one, "ignore_value": True}} for one in large]
            await _call(client, "Txn", {"success": puts})
            await watch.receive_encoded()


SECTIONS = (grpc_floods, grpc_requests, grpc_keys)
