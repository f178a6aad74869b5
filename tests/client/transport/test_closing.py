"""A client that is closed while one of its calls is connecting."""

import asyncio
from contextlib import closing, suppress

import pytest

from raftcoord.client import AsyncClient, Misused
from tests.client.harness import WAIT_TIMEOUT


def test_call_that_is_connecting_raises_misused() -> None:
    async def main() -> None:
        has_begun = asyncio.Event()

        async def stay_silent(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with closing(writer), suppress(ConnectionError):
                while await reader.read(1024):
                    has_begun.set()

        server = await asyncio.start_server(stay_silent, "127.0.0.1", 0)
        with closing(server):
            async with asyncio.timeout(WAIT_TIMEOUT):
                address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
                client = AsyncClient(address, retry_timeout=WAIT_TIMEOUT)
                call = asyncio.create_task(client.keys.get("a"))
                await has_begun.wait()
                await client.close()
                with pytest.raises(Misused, match="closed"):
                    await call

    asyncio.run(main())
