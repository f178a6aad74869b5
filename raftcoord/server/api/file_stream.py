"""Answers that are a file: read from the disk as fast as the caller reads them."""

import asyncio
from typing import Final, Protocol

from aiohttp.abc import AbstractStreamWriter
from aiohttp.web import BaseRequest

from raftcoord.server.api.response import Response, WrittenResponse, opening
from raftcoord.server.api.streaming import SLOW

CHUNK: Final = 256 << 10


class Download(Protocol):
    """An open file."""

    async def read(self, offset: int, size: int) -> bytes:
        """Read up to `size` bytes at `offset`. Raises OSError."""

    def close(self) -> None:
        """Close the file."""


class FileStream(WrittenResponse):
    """Response that sends a file and closes the connection.

    The client detects a failed download by comparing its size with Content-Length.
    """

    def __init__(self, answer: Response, file: Download, revision: int) -> None:
        super().__init__(opening(answer, b"application/octet-stream", revision), keep_alive=False)
        self._file = file

    async def prepare(self, request: BaseRequest) -> AbstractStreamWriter | None:
        """Write the whole file, unless the client stops reading."""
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
