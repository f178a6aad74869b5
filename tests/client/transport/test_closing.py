"""A client that is closed while one of its calls is connecting."""

import asyncio

import pytest

from raftcoord.client import AsyncClient, Misused
from tests.client.harness import WAIT_TIMEOUT


def test_call_that_is_connecting_raises_misused() -> None:
    async def main() -> None:
        accepted: asyncio.Queue = asyncio.Queue()
        silent = await asyncio.start_server(lambda *ends: accepted.put_nowait(ends), "127.0.0.1", 0)
        address = f"127.0.0.1:{silent.sockets[0].getsockname()[1]}"
        async with silent, asyncio.timeout(WAIT_TIMEOUT):
            client = AsyncClient(address, retry_timeout=WAIT_TIMEOUT)
            call = asyncio.create_task(client.keys.get("a"))
            reader, writer = await accepted.get()
            try:
                await reader.read(1)  # the handshake has begun
                await client.close()
                with pytest.raises(Misused, match="closed"):
                    await call
            finally:
                writer.close()

    asyncio.run(main())
