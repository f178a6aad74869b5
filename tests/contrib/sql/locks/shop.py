"""Blocks of `Database.lock`, with one interface for both kinds of client."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any

from raftcoord.client import AsyncClient, Client
from raftcoord.contrib import sql
from raftcoord.contrib.sql.blocking import awaitable
from raftcoord.testing import MemoryCluster
from tests.contrib.sql.databases import Database, is_async
from tests.contrib.sql.pools import serve


class Shop:
    """A `sql.Database` with a client that suits it."""

    def __init__(self, source: Any, client: Client | AsyncClient) -> None:
        self.source = source
        self.client = client

    def lock(self, *names: str, **options: Any) -> AbstractAsyncContextManager[Any]:
        block = sql.Database(self.source).lock(self.client, *names, **options)
        return block if isinstance(self.client, AsyncClient) else awaitable(block)


def visit(
    cluster: MemoryCluster,
    database: Database,
    make: Callable[..., Any],
    variant: str,
    work: Callable[[Shop], Awaitable[Any]],
) -> None:
    """Create the table `effects`, and run the work with a source from `sources`."""

    async def main(client: Client | AsyncClient) -> None:
        async with AsyncExitStack() as exits:
            source = await make(database, variant, exits)
            await work(Shop(source.value, client))

    async def with_async_client() -> None:
        async with cluster.async_client() as client:
            await main(client)

    database.do("create table effects (action varchar(100))")
    if is_async(variant):
        asyncio.run(with_async_client())
    else:
        serve(cluster, variant, main)
