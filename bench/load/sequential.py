"""Sequential requests on one connection, for setting up scenarios."""

from __future__ import annotations

import asyncio
from types import TracebackType
from typing import Self

from bench.load.dialects import Conversation, Response
from bench.load.wire import Connection

TIMEOUT = 60.0
"""Seconds to wait for one response."""


class SequentialClient:
    """Async context manager for one connection. Entering raises OSError if it cannot connect."""

    def __init__(self, host: str, port: int, protocol: type[Connection] = Connection) -> None:
        self._protocol = protocol
        self._host = host
        self._port = port
        self._answers: asyncio.Queue[Response] = asyncio.Queue()
        self._connection: Connection

    async def __aenter__(self) -> Self:
        _, self._connection = await asyncio.get_running_loop().create_connection(
            lambda: self._protocol(
                lambda *response: self._answers.put_nowait(response),
                lambda reason: self._answers.put_nowait((0, reason.encode())),
            ),
            self._host,
            self._port,
        )
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._connection.close()

    async def ask(self, request: bytes) -> Response:
        """Return the response, with status 0 if the connection was lost. Raises TimeoutError."""
        self._connection.send(request)
        return await asyncio.wait_for(self._answers.get(), TIMEOUT)

    async def converse(self, conversation: Conversation) -> None:
        """Run a conversation to its end. Raises UnexpectedResponse or TimeoutError."""
        request = next(conversation, None)
        while request is not None:
            response = await self.ask(request)
            try:
                request = conversation.send(response)
            except StopIteration:
                return
