"""Fast path for plain requests about a lock: acquire, release, refresh (`hot_changes`), and read
(`hot_reads`). It needs no task, no future and no request object of aiohttp.

The responses are those of `routes.locks`, whose bodies, checks and commands are used here too. All
requests of one event-loop turn are sent together, and their responses are written in one pass.

A request with anything unusual in its head (`heads`) goes to aiohttp, untouched. The bytes of a
connection are given to one of the two at a time, in their order, and only between two requests to
the other one. One request of a connection is open at a time; what comes meanwhile is kept, up to a
bound.
"""

import asyncio
import logging
import re
from typing import Any

from aiohttp.web import RequestHandler, Server

from raftcoord.errors import RaftcoordError
from raftcoord.server.api.client_certificates import shown_by
from raftcoord.server.api.problems import problem
from raftcoord.server.api.response import Success, to_json
from raftcoord.server.gateway.in_flight import AnswerGroup
from raftcoord.server.gateway.outcomes import CommandOutcome, GroupResult, too_many
from raftcoord.server.http.fast_reads import LockRead, LockReads
from raftcoord.server.http.fast_writes import Desk, LockChange, name_in
from raftcoord.server.http.heads import END, Heads, Place
from raftcoord.server.operations.quotas import network

_log = logging.getLogger("raftcoord.hot")

PATIENCE = 0.1
"""Seconds for a body that comes by itself, as http.client sends it; then aiohttp waits for it."""
HEAD_PATIENCE = 10.0
"""Seconds for the head of a request, from its first byte: who sends one byte after the other holds
no connection for long."""
MAX_KEPT = 16_384
MAX_PIECES = 64
"""Bytes and pieces kept of what comes while a request is open; then the connection is not read."""

_LINE = re.compile(
    rb"POST /v1/locks/([\w.~%:@+,;=!$&'()*-]{1,768})/(acquire|release|refresh) HTTP/1\.1\r\n"
)

_NEEDED = (
    "_close",
    "_force_close",
    "_keepalive_timeout",
    "_next_keepalive_close_time",
    "_paused",
    "_process_keepalive",
    "_request_count",
    "_waiter",
)


def possible() -> bool:
    """Whether this release of aiohttp has the parts that are looked at here."""
    missing = [name for name in _NEEDED if not hasattr(RequestHandler, name)]
    if missing:
        _log.warning("aiohttp has no %s: all requests go the long way", ", ".join(missing))
    return not missing


class Hot:
    """What all connections of a door share. taken: requests that went this way."""

    def __init__(self, desk: Desk) -> None:
        self.desk = desk
        self.requests = desk.front.requests
        self.heads = Heads(desk.origins.knows)
        self.taken = 0
        self.loop = asyncio.get_running_loop()
        self.gateway = desk.front.gateway
        self._told: list[tuple[list[Any], CommandOutcome | GroupResult]] = []
        self._rejected: list[tuple[LockChange, bytes]] = []
        self.reads = LockReads(self)
        self._too_many = too_many()
        self._success = Success(self.gateway.submissions.header)
        self.told: AnswerGroup = self.answer_soon
        """The same object each time: requests with the same one are sent and answered together."""

    def reject_overloaded(self, asked: LockChange) -> None:
        """Reject an acquire without reading its body, at a fraction of a grant's cost."""
        self.reject(asked, asked.written(problem(self._too_many)))

    def reject(self, asked: LockChange, response: bytes) -> None:
        """Write an error response in the next iteration of the event loop.

        libuv polls again, up to 48 times, while 1,024 or more sockets are readable. If errors were
        written at once, that many retrying clients would starve the timers, and with them the
        leader's heartbeats.
        """
        if not self._rejected:
            self.loop.call_soon(self._write_rejections)
        self._rejected.append((asked, response))

    def _write_rejections(self) -> None:
        rejected, self._rejected = self._rejected, []
        for asked, response in rejected:
            if asked.connection.waits_for(asked):
                asked.connection.write_answer(asked, response)

    def answer_soon(self, asked: list[Any], ended: CommandOutcome | GroupResult) -> None:
        """Write the responses to these requests after the present turn of consensus: what that has
        for other members leaves first (9 % more cycles/s at 64 connections), and it meets no bug
        of a response."""
        if not self._told:
            self.gateway.after_turn(self._answer)
        self._told.append((asked, ended))

    def _answer(self) -> None:
        told, self._told = self._told, []
        for asked, ended in told:
            if isinstance(ended, GroupResult):
                self._answer_group(asked, ended)
            else:
                for one in asked:
                    one.connection.answer(one, ended)

    def _answer_group(self, group: "list[LockChange]", ended: GroupResult) -> None:
        # All responses are built before the first is written: a system call between two of them
        # would push this code out of the processor's caches.
        now, slow, timings = self.requests.now(), self.requests.slow, self.requests.timings
        template, revision = self._success.template(), ended.first
        responses = []
        for number, (asked, reply) in enumerate(zip(group, ended.replies, strict=True)):
            change, connection, took = asked.change, asked.connection, now - asked.began
            if type(reply) is change.reply and took <= slow and connection.waits_for(asked):
                try:
                    body = to_json(change.answer(reply))
                except Exception:  # noqa: BLE001  # the other way meets it too, and reports it
                    connection.answer(asked, ended.one(number))
                    continue
                timings[change.handler, 200].add(took)
                responses.append(
                    (asked, template % (len(body), revision + number, asked.seq, body))
                )
            else:
                connection.answer(asked, ended.one(number))
        time = self.loop.time()
        for asked, data in responses:
            asked.connection.write_success(asked, data, time)


class HotConnection(RequestHandler):
    """A connection of the door. hot: None where all goes to aiohttp. certificate: of who is
    at its other end; None for none."""

    __slots__ = (
        "_asked",
        "_begun",
        "_head",
        "_hot",
        "_kept",
        "_next",
        "_patience",
        "_place",
        "_stopped",
        "certificate",
    )

    def __init__(self, manager: Server, hot: Hot | None, **options: Any) -> None:
        super().__init__(manager, **options)
        self._hot = hot
        if hot is not None:
            self._place = Place(hot.heads)
            self._next = LockChange(hot, self)
        self._asked: LockChange | LockRead | None = None
        self._begun: list[bytes] = []
        self._kept: list[bytes] = []
        self._patience: asyncio.TimerHandle | None = None
        self._stopped = False
        self._head: asyncio.TimerHandle | None = None
        self.certificate: Any = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """A caller is there."""
        self.certificate = shown_by(transport)
        super().connection_made(transport)

    @property
    def network(self) -> str:
        """Whom its caller's address stands for."""
        return network(str(self.peername[0])) if self.peername else ""

    def data_received(self, data: bytes) -> None:
        """Bytes of the caller."""
        if self._hot is None or not data:  # without any, aiohttp tells itself to go on
            self._feed(data)
        elif self._asked is not None:
            self._keep(data)
        elif not self._begun:
            if not self._take(self._hot, data) and not self._hot.reads.take(self, data):
                self._pass_on(data)
        else:
            self._begun.append(data)
            if not self._take(self._hot, b"".join(self._begun)):
                self._run_out()

    def _keep(self, data: bytes) -> None:
        """Let it wait for the answer. A piece stays a piece: aiohttp forgets the good requests in
        one that has a bad request too."""
        self._kept.append(data)
        much = len(self._kept) >= MAX_PIECES or sum(map(len, self._kept)) > MAX_KEPT
        if much and not self._stopped and self.transport is not None:
            self._stopped = True
            self.transport.pause_reading()

    def _take(self, hot: Hot, data: bytes) -> bool:
        """Begin with `data` where it is one plain request, whole or not; else False."""
        line = _LINE.match(data)
        if line is None or not self.is_idle():
            return False
        start = line.end()
        end = data.find(END, start - 2) + 4
        if end < 4:
            return False
        head = hot.heads.read(data[start:end])
        missing, authorization = end + head.length - len(data), head.authorization
        if not head.plain or missing < 0:
            return False
        if missing:
            return self._wait_for_more(hot, line, data)
        asked = self._next.begin(line)
        if line[2] == b"acquire" and hot.gateway.submissions.is_crowded():
            self._forget()
            self.begin(asked)
            hot.reject_overloaded(asked)
            return True
        shows = self.certificate is not None or authorization is not None
        if shows or hot.gateway.machine.access.begun:
            try:
                asked.read(data[end:])
            except RaftcoordError:
                return False  # a caller without permission is not told what is wrong with it
            if not asked.is_permitted(authorization):
                return False
        if self._begun:
            self._forget()
        self._asked = asked
        hot.taken += 1
        hot.desk.begun()
        try:
            asked.send(data[end:])
        except Exception as error:  # noqa: BLE001  # the client gets a response to any failure
            hot.reject(asked, asked.failed(error))
        return True

    def _wait_for_more(self, hot: Hot, line: re.Match[bytes], data: bytes) -> bool:
        try:
            name_in(line)
        except RaftcoordError:
            return False  # it is refused before its body comes
        if self._patience is None:
            self._begun.append(data)
            self._patience = hot.loop.call_later(PATIENCE, self._run_out)
        return True

    def _waits(self) -> bool:
        """Whether aiohttp has answered all that it read, and waits for a request."""
        if self._waiter is not None:
            return not self._waiter.done()
        # The first bytes may come before its task ran for the first time.
        return not (self._request_count or self._close or self._force_close)

    def is_idle(self) -> bool:
        """Whether it has nothing of another request either."""
        return (
            self._waits()
            and self._place.between
            and self._place.given == self._request_count
            and not self._paused
        )

    def _pass_on(self, data: bytes) -> None:
        self._place.feed(data)
        self._feed(data)

    def _feed(self, data: bytes) -> None:
        """Give bytes to aiohttp. Where it goes on waiting, they are a part of a head."""
        super().data_received(data)
        if data and self._head is None and self._waits():
            late = self._head_is_late
            self._head = self._loop.call_later(HEAD_PATIENCE, late, self._request_count)

    def _head_is_late(self, count: int) -> None:
        self._head = None
        if self._request_count == count and self._waits() and self.transport is not None:
            self.transport.write(self.too_slow())
            self.force_close()

    def too_slow(self) -> bytes:
        """What is said to who does not get to the end of a head."""
        raise NotImplementedError

    def _run_out(self) -> None:
        """What is there of a request is for aiohttp after all."""
        for data in self._forget():
            self._pass_on(data)

    def _forget(self) -> list[bytes]:
        begun, self._begun = self._begun, []
        if self._patience is not None:
            self._patience.cancel()
            self._patience = None
        return begun

    def begin(self, asked: LockChange | LockRead) -> None:
        """Keep what comes from now on until this request has its response."""
        self._asked = asked
        if self._hot is not None:
            self._hot.taken += 1
            self._hot.desk.begun()

    def hand_over(self, asked: LockRead, data: bytes) -> None:
        """Let aiohttp respond to a request after all."""
        self._asked = None
        asked.over(read=True)
        if self._close and self.transport is not None:  # the node stops
            self.transport.close()
            return
        self._pass_on(data)
        self._go_on()

    def answer(self, asked: LockChange, ended: CommandOutcome) -> None:
        """Write how a request ended, and go on with what came meanwhile."""
        asked.ended = ended
        if self._asked is asked:
            self.write_answer(asked, asked.answer(ended))
        else:  # the client disconnected
            asked.give_back()
            asked.group = None

    def waits_for(self, asked: LockChange | LockRead) -> bool:
        """Return whether the client still waits for the response to this request."""
        transport = self.transport
        return self._asked is asked and transport is not None and not transport.is_closing()

    def write_answer(self, asked: LockChange | LockRead, data: bytes) -> None:
        """Write the bytes of a response, and go on with what came meanwhile."""
        self._write(asked, data)
        if self._kept:
            self._go_on()

    def write_success(self, asked: LockChange, data: bytes, time: float) -> None:
        """Do what `write_answer` does, in fewer calls, for a plain command that it `waits_for`.

        Args:
            time: now, by the loop's clock.
        """
        if self._close or self._kept or self.transport is None:
            self.write_answer(asked, data)
            return
        self._asked = asked.group = None
        self._next_keepalive_close_time = time + self._keepalive_timeout
        self.transport.write(data)
        asked.hot.desk.ended()

    def _go_on(self) -> None:
        while self._kept and self._asked is None:
            data = self._kept.pop(0)
            if self._stopped and not self._kept and self.transport is not None:
                self._stopped = False
                self.transport.resume_reading()
            self.data_received(data)

    def _write(self, asked: LockChange | LockRead, data: bytes) -> None:
        transport = self.transport
        if transport is None or transport.is_closing():
            self._go_away(asked)
            return
        self._asked = None
        self._send(data)
        asked.over(read=True)
        if self._close:
            self._kept.clear()
            transport.close()

    def _send(self, data: bytes) -> None:
        assert self.transport is not None, "bytes came over it"
        self.transport.write(data)
        self._next_keepalive_close_time = self._loop.time() + self._keepalive_timeout

    def _go_away(self, asked: LockChange | LockRead) -> None:
        self._asked = None
        self._kept.clear()
        asked.over(read=False)

    def connection_lost(self, exc: BaseException | None) -> None:
        """The caller went away, or was sent away."""
        self._forget()
        if self._head is not None:
            self._head.cancel()
        if self._asked is not None:
            self._go_away(self._asked)
        super().connection_lost(exc)

    def _process_keepalive(self) -> None:
        """The connection has been idle for long, as far as aiohttp knows."""
        if self._asked is not None:
            self._next_keepalive_close_time = self._loop.time() + self.keepalive_timeout
        super()._process_keepalive()
