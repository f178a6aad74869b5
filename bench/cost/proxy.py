"""A proxy in front of PostgreSQL, which counts round trips.

The server ends each round trip with the message ReadyForQuery. Unlike a count of packets or reads,
a count of these messages does not depend on how the kernel splits and merges the bytes.
Source: PostgreSQL's manual, "Frontend/Backend Protocol".
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from bench.systems.nodes import HOST

_READY_FOR_QUERY = b"Z"


class Proxy:
    """The proxy of one server. Its clients must not ask for encryption, which hides the messages.

    Attributes:
        port: the proxy's own, while it is serving.
        round_trips: those of all connections so far, including one for each login.
    """

    def __init__(self, server_port: int) -> None:
        self.port = 0
        self.round_trips = 0
        self._server_port = server_port

    @contextmanager
    def serving(self) -> Iterator[None]:
        """Forward connections in another thread."""
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            loop = runner.get_loop()
            with closing(runner.run(asyncio.start_server(self._serve, HOST, 0))) as listener:
                self.port = listener.sockets[0].getsockname()[1]
                thread = threading.Thread(target=loop.run_forever, daemon=True)
                thread.start()
                try:
                    yield
                finally:
                    loop.call_soon_threadsafe(loop.stop)
                    thread.join()

    async def _serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with closing(client), suppress(EOFError, ConnectionError, asyncio.CancelledError):
            responses, server = await asyncio.open_connection(HOST, self._server_port)
            await asyncio.gather(_copy(requests, server), self._count(responses, client))

    async def _count(self, responses: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        while True:
            kind = await responses.readexactly(1)
            length = await responses.readexactly(4)
            body = await responses.readexactly(int.from_bytes(length) - len(length))
            # Count first, so that the count is complete when the client's call returns.
            self.round_trips += kind == _READY_FOR_QUERY
            client.write(kind + length + body)


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with closing(target):
        while data := await source.read(1 << 16):
            target.write(data)
