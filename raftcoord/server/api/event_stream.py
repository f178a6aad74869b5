"""Answers that go on: messages one after the other, here as server-sent events (WHATWG HTML §9.2).

A message is written when there is room for it: what a reader does not read stays where it comes
from. One that reads nothing for `SLOW` seconds is told why, as far as it still reads, and cut off.
"""

import asyncio
from typing import Any, NamedTuple, Protocol

import msgspec
from aiohttp.abc import AbstractStreamWriter
from aiohttp.web import BaseRequest

from raftcoord.errors import RaftcoordError, SlowReader
from raftcoord.server.api.problems import problem
from raftcoord.server.api.response import Response, WrittenResponse, opening

SLOW = 15.0
LINGER = 2.0
"""Seconds for the last words to a slow reader."""

UNBUFFERED = b"X-Accel-Buffering: no\r\n"
"""Tells nginx, and proxies that follow its convention, to forward each event at once. By default
nginx holds a response back until 4 or 8 KB have come."""

_to_json = msgspec.json.Encoder().encode


class Message(NamedTuple):
    """One message.

    Args:
        kind: empty for the usual one; `end` is the last.
        id: where a reader can go on behind it.
        value: None where only the id is news.
    """

    kind: str
    id: str
    value: Any


class Messages(Protocol):
    """Where messages come from."""

    async def next(self) -> list[Message]:
        """The next ones, once there are some. Raises RaftcoordError where there will be no more."""

    def close(self) -> None:
        """Nobody asks for more."""


class EventStream(WrittenResponse):
    """The response to who reads messages. It ends with its connection."""

    def __init__(self, answer: Response, messages: Messages, revision: int) -> None:
        answer.headers += UNBUFFERED
        super().__init__(opening(answer, b"text/event-stream", revision), keep_alive=False)
        self._messages = messages

    async def prepare(self, request: BaseRequest) -> AbstractStreamWriter | None:
        """Write messages until there are no more, or nobody reads them."""
        try:
            await super().prepare(request)
            while True:
                await _write(request, b"".join(map(_text, await self._messages.next())))
        except RaftcoordError as error:
            _say_goodbye(request, error)
        finally:
            self._messages.close()
        return None


async def _write(request: BaseRequest, data: bytes) -> None:
    try:
        async with asyncio.timeout(SLOW):
            await request.writer.write(data)
            await request.writer.drain()
    except TimeoutError:
        raise SlowReader(f"nothing was read for {SLOW:g} s", seconds=SLOW) from None


def _say_goodbye(request: BaseRequest, error: RaftcoordError) -> None:
    transport = request.transport
    if transport is not None and not transport.is_closing():
        transport.write(_text(Message("end", "", problem(error).value)))
        transport.close()
        asyncio.get_running_loop().call_later(LINGER, transport.abort)


def _text(message: Message) -> bytes:
    kind = b"event: %b\n" % message.kind.encode() if message.kind else b""
    place = b"id: %b\n" % message.id.encode() if message.id else b""
    data = b"data: %b\n" % _to_json(message.value) if message.value is not None else b""
    return b"%b%b%b\n" % (kind, place, data)
