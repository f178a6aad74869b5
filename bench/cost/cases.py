"""The counted requests. `python3 -m bench.cost.cases [CASE …]` prints their counts as JSON."""

from __future__ import annotations

import asyncio
import gc
import json
import random
import sys
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack
from functools import partial
from multiprocessing import get_context
from typing import Any, NamedTuple
from unittest.mock import patch

from bench.cost.nodes import NODES, SteadyLoop, start_nodes
from bench.cost.runs import RunDialect
from bench.cost.stream import StreamDialect
from bench.cost.tracer import counting
from bench.load.dialects import Dialect, RaftcoordDialect, Response, UnexpectedResponse, expect_ok
from bench.load.keys import PROTOCOLS, VALUE, key
from bench.load.sequential import SequentialClient
from bench.load.wire import post_template, with_credential, with_key
from chaos.simulation.runtime.determinism import deterministic
from chaos.simulation.runtime.hosts import CURRENT
from chaos.simulation.runtime.network import ADDRESS
from raftcoord.hashring import HashRing, Table

OPERATIONS = 24
"""Smallest number of counted operations. Each caller makes at least two."""
TIMEOUT = 60
"""Virtual seconds for a case."""


class Load(NamedTuple):
    """A kind of request. `operation` and `protocol` are those of `bench.load.jobs.Job`."""

    operation: str
    protocol: str = ""
    is_production: bool = False
    at_follower: bool = False
    dialect: type[Dialect] = RaftcoordDialect


LOADS = {
    "lock": Load("lock"),
    "at-follower": Load("lock", at_follower=True),
    "production": Load("lock", is_production=True),
    "transaction": Load("transaction"),
    "saga-run": Load("run", dialect=RunDialect),
    "keepalive": Load("keepalive"),
    "stream-lock": Load("lock", dialect=StreamDialect),
    "stream-renew": Load("keepalive", dialect=StreamDialect),
    "read": Load("read"),
    "put": Load("put", "native"),
    "get": Load("get", "native"),
    "etcd-put": Load("put", "JSON"),
    "grpc-put": Load("put", "gRPC"),
    "grpc-get": Load("get", "gRPC"),
}


class _Caller(SequentialClient):
    """A connection that counts its requests. With a credential, each has a key too."""

    def __init__(self, dialect: Dialect, credential: str = "") -> None:
        super().__init__(*dialect.address, dialect.connection)
        self.dialect = dialect
        self.credential = credential
        self.requests = 0

    async def ask(self, request: bytes) -> Response:
        self.requests += 1
        if self.credential:
            request = with_credential(with_key(request), f"Bearer {self.credential}".encode())
        return await super().ask(request)

    async def call(self, method: str, path: str, body: object) -> Any:
        """Return the JSON of a response. Raises UnexpectedResponse."""
        data = json.dumps(body).encode()
        request = post_template(ADDRESS, path, method) % (len(data), data)
        if self.credential:  # without an idempotency key, which a route for credentials rejects
            request = with_credential(request, f"Bearer {self.credential}".encode())
        response = await super().ask(request)
        expect_ok(path, response)
        return json.loads(response[1])

    async def repeat(self, operation: str, times: int) -> None:
        self.requests = 0
        for _ in range(times):
            await self.converse(self.dialect.operations[operation]())


async def _prepare(load: Load, host: str, keys: int) -> str:
    """Store the keys or the identity that a load needs. Return its credential, or ""."""
    async with _Caller(Dialect(host, "root", TIMEOUT)) as root:
        for number in range(keys if load.protocol else 0):
            await root.call("PUT", f"/v1/keys/{key(number).decode()}", {"value": json.loads(VALUE)})
        if not load.is_production:
            return ""
        begun = await root.call("POST", "/v1/access:begin", {"identity": "root"})
        root.credential = begun["credential"]
        await root.call("PUT", "/v1/roles/app", {"rules": [{"verb": "write", "kind": "locks"}]})
        await root.call("PUT", "/v1/identities/app", {"roles": ["app"]})
        return str((await root.call("POST", "/v1/identities/app/credentials", {}))["credential"])


def _is_on_node() -> bool:
    host = CURRENT.get()
    return host is not None and host.name in NODES


async def _serve(loop: SteadyLoop, load: Load, size: int) -> dict[str, float]:
    nodes = await start_nodes(loop)
    host = f"{ADDRESS}:{nodes[1 if load.at_follower else 0].config.http.port}"
    credential = await _prepare(load, host, size)
    dialects = [
        PROTOCOLS[load.protocol](host, f"c{number}", size)
        if load.protocol
        else load.dialect(host, f"c{number}", TIMEOUT)
        for number in range(size)
    ]
    callers = [_Caller(dialect, credential) for dialect in dialects]

    async def run() -> None:
        times = max(OPERATIONS // size, 2)
        await asyncio.gather(*(caller.repeat(load.operation, times) for caller in callers))
        while len({process.node.applied for process in nodes}) > 1:  # noqa: ASYNC110
            await asyncio.sleep(0.001)

    async with AsyncExitStack() as stack:
        for caller in callers:
            await stack.enter_async_context(caller)
            await caller.converse(caller.dialect.setup(load.operation))
        await run()  # fills the caches
        with counting(_is_on_node) as counts:
            await run()
    return _divided(counts, sum(caller.requests for caller in callers))


def count_requests(load: Load, callers: int) -> dict[str, float]:
    """Return the bytecodes of all nodes for one request, by function."""
    loop = SteadyLoop()
    with deterministic(loop.time, seed=0), patch("os.urandom", random.randbytes):
        try:
            return loop.run_until_complete(asyncio.wait_for(_serve(loop, load, callers), TIMEOUT))
        except UnexpectedResponse as error:  # the parent process could not unpickle it
            raise RuntimeError(f"{load} failed: {error}") from error
        finally:
            loop.raise_errors()


def count_lookups() -> dict[str, float]:
    """Return the bytecodes of a lookup in a client's ring table, by function."""
    table = Table(HashRing({f"cache-{number}": 1.0 for number in range(100)}, algorithm="md5"))
    table.owner("warm-up")
    with counting() as counts:
        for number in range(OPERATIONS):
            table.owner(f"user:{number}")
    return _divided(counts, OPERATIONS)


def _divided(counts: Counter[str], operations: int) -> dict[str, float]:
    return {name: round(counts[name] / operations, 2) for name in sorted(counts)}


CASES: dict[str, Callable[[], dict[str, float]]] = {
    **{
        f"{name}/{callers}": partial(count_requests, load, callers)
        for name, load in LOADS.items()
        for callers in (1, 64)
    },
    "client-lookup": count_lookups,
}


def _count_in_child(case: str) -> dict[str, float]:
    """Count in a new process, so that no case inherits the caches of another."""
    with ProcessPoolExecutor(1, get_context("fork")) as child:
        return child.submit(CASES[case]).result()


if __name__ == "__main__":
    gc.disable()  # a collection would run finalizers at arbitrary points
    json.dump({case: _count_in_child(case) for case in sys.argv[1:] or CASES}, sys.stdout)
