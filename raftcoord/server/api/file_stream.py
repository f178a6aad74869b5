"""Answers that are a file: read from the disk as fast as the caller reads them."""

import asyncio
from typing import Final, Protocol

from aiohttp.abc import AbstractStreamWriter
from aiohttp.web import BaseRequest

from raftcoord.server.api.event_stream import SLOW
from raftcoord.server.api.response import Response, WrittenResponse, opening

CHUNK: Final = 256 << 10


class Download(Protocol):
    """An open file."""

    async def read(self, offset: int, size: int) -> bytes:
        """Up to `size` bytes from `offset`. Raises OSError."""

    def close(self) -> None:
        """Nobody asks for more."""


class FileStream(WrittenResponse):
    """The response. It ends with its connection; one that ends before its length is no file."""

    def __init__(self, answer: Response, file: Download, revision: int) -> None:
        super().__init__(opening(answer, b"application/octet-stream", revision), keep_alive=False)
        self._file = file

    async def prepare(self, request: BaseRequest) -> AbstractStreamWriter | None:
        """Write all of it, unless nobody reads it any more."""
        offset = 0
        try:
            await super().prepare(request)
            while request.method != "HEAD" and (data := await self._file.read(offset, CHUNK)):
                offset += len(data)
                async with asyncio.timeout(SLOW):
                    await request.writer.write(data)
                    await request.writer.drain()
        except (OSError, TimeoutError):
            if request.transport is not None:
                request.transport.abort()
        finally:
            self._file.close()
        return None
