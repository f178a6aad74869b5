"""The calls of one connection that have been parsed, and wait to start.

HTTP/2's input can only be parsed in order, since a header block depends on all earlier ones (RFC
7541 §2.2). If each call started once it was parsed, the backlog of a busy node would form in that
input, and a keepalive would wait for every write before it. A lower limit on streams would move the
backlog into the client, where a new keepalive stream waits too.

So a connection parses its input before it starts further calls. The backlog then forms here, and
keepalives pass it. They still wait while a burst of calls is parsed.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from h2.events import Event
from msgspec import Struct

MAX_AHEAD: Final = 1 << 20
"""Bytes that are parsed beyond the oldest waiting call. This bounds its wait, and the memory."""
AT_PACER: Final = 4
"""Calls of a connection that wait in the pacer's queue, so that connections take turns there.
A connection starts at most this many calls in a turn, which slows a busy one when turns are long.
With more, a quiet client waits longer behind busy ones, and an overloaded node completes fewer
calls: with 8, the gRPC cases of `bench --only overload` often kept under half of their capacity."""


class NewCall(Struct, gc=False):
    """A call without a task or a `Stream`, which would cost time and memory while it waits.

    Attributes:
        number: that of its stream.
        opened_at: time of the event loop.
        events: those of its stream since the headers.
        position: bytes that the connection had parsed before it.
    """

    number: int
    headers: dict[bytes, bytes]
    opened_at: float
    events: list[Event] = []
    position: int = 0


class CallQueue:
    """The waiting calls, in order of arrival.

    Args:
        start: starts a call, which holds one of the places of `AT_PACER` until `release`.

    Attributes:
        waiting: the calls by their numbers.
        may_parse: is set while the connection may parse further input.
    """

    def __init__(self, start: Callable[[NewCall], None]) -> None:
        self.waiting: OrderedDict[int, NewCall] = OrderedDict()
        self.may_parse = asyncio.Event()
        self.may_parse.set()
        self._start = start
        self._at_pacer: set[int] = set()
        self._received = self._parsed = 0  # bytes

    def add(self, call: NewCall) -> None:
        """Queue a call of the input that is being parsed."""
        call.position = self._parsed
        self.waiting[call.number] = call

    def received(self, size: int) -> None:
        """Count bytes of input that have arrived."""
        self._received += size

    def parsed(self, size: int) -> None:
        """Count bytes of input that have been parsed."""
        self._parsed += size
        self._start_calls()

    def release(self, number: int) -> None:
        """Free the place of a call that has passed the pacer or has ended, if it holds one."""
        if number in self._at_pacer:
            self._at_pacer.remove(number)
            if self.waiting:
                self._start_calls()

    def _start_calls(self) -> None:
        while self.waiting and len(self._at_pacer) < AT_PACER:
            if self._parsed < self._received and not self._is_full():
                break
            number, call = self.waiting.popitem(last=False)
            self._at_pacer.add(number)
            self._start(call)
        if self.waiting and self._is_full():
            self.may_parse.clear()
        else:
            self.may_parse.set()

    def _is_full(self) -> bool:
        oldest = next(iter(self.waiting.values()))
        return self._parsed - oldest.position >= MAX_AHEAD
