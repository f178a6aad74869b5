"""GET /v1/stream: many requests at once on one WebSocket, answered as they finish.

A frame is MessagePack, an array of requests there and of answers back:

    [id, method, target, body?, headers?]     as over HTTP; the caller chooses the id
    [id, "CANCEL"]                            nobody waits for this one any more
    [id, status, revision, value]             the answer; status 100: more of it follows

So a request is what it is over HTTP, and goes to the same routes: there is no second list of what
can be asked, and no second validation. What most traffic consists of (acquire, release, keepalive)
is known by its target, and takes the way of `hot`: a command and a call, no task and no future.

All answers of one turn of the loop leave in one frame. A connection that closes takes its requests
back, as over HTTP.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Annotated, Any, Protocol, cast

import msgspec
from aiohttp import WSCloseCode, WSMsgType
from aiohttp.abc import AbstractStreamWriter
from aiohttp.web import BaseRequest, WebSocketResponse

from raftcoord.commands import AcquireLock, Command, KeepAlive, KeptAlive
from raftcoord.commands.access import NOBODY, Caller
from raftcoord.errors import LimitReached, Malformed, RaftcoordError, Unauthenticated
from raftcoord.server.api import fields
from raftcoord.server.api import streaming as event_stream
from raftcoord.server.api.auth import HEADER
from raftcoord.server.api.client_certificates import shown_by
from raftcoord.server.api.request import Request
from raftcoord.server.api.response import Response, date
from raftcoord.server.api.router import decode
from raftcoord.server.api.streaming import Messages
from raftcoord.server.context import AppContext, check_refusal, settled
from raftcoord.server.gateway.in_flight import AnswerGroup, Member
from raftcoord.server.gateway.outcomes import CommandOutcome, CommandResult, GroupResult, too_many
from raftcoord.server.http.stream_requests import RequestFrame, StandIn, StreamRequest, address_of
from raftcoord.server.operations.quotas import is_vital, network
from raftcoord.server.operations.request_log import RequestLog
from raftcoord.server.routes import locks, sessions

MAX_FRAME = 1 << 20
FRAMES = 64
"""Frames of one caller that are read before others have their turn."""
IN_FLIGHT = 1_024
HEARTBEAT = 15.0
MORE = 100
CANCELLED = 499
UNREAD = 1 << 16
"""Bytes a caller may leave unread before it is waited for, as often as `LOOK` seconds."""
LOOK = 0.01

_LOCKS, _SESSIONS = "/v1/locks/", "/v1/sessions/"
_KEEPALIVE = "/keepalive"


_decode = msgspec.msgpack.Decoder(Annotated[list[RequestFrame], msgspec.Meta(min_length=1)]).decode
_encode = msgspec.msgpack.Encoder().encode


class Desk(Protocol):
    """What is needed of the door; it says what these are."""

    front: AppContext
    reports: RequestLog
    revision: Callable[[], int]

    def begun(self) -> None: ...
    def ended(self) -> None: ...
    def failed(self, error: Exception, method: str, target: str) -> Response: ...
    async def handle(self, call: Request) -> Response: ...


Made = Callable[[], Response]
"""Makes an answer, once it is written."""


class Stream:
    """The requests of one connection. authorization: what it was opened with, if with any."""

    def __init__(
        self, desk: Desk, transport: asyncio.Transport, authorization: str | None = None
    ) -> None:
        self._desk = desk
        self._authorization = authorization
        self._requests = desk.front.requests
        self._gateway = desk.front.gateway
        self._transport = transport
        self._certificate = shown_by(transport)
        self._loop = asyncio.get_running_loop()
        self._open: dict[int, StreamRequest] = {}
        self._told: dict[StreamRequest, Made] = {}
        self._groups: list[tuple[list[Any], CommandOutcome | GroupResult]] = []
        self._writes = False
        self._group_told: AnswerGroup = self._tell_group
        self._rows: list[tuple[Any, ...]] = []
        self._written = 0
        self._watched = False

    # Requests.

    def take(self, data: bytes) -> None:
        """A frame of the caller.

        Raises:
            Malformed: it is none, or an id in it has no answer yet.
        """
        try:
            requests = _decode(data)
        except (ValueError, RecursionError) as error:
            allowed = "an array of [id, method, target, body?, headers?]"
            raise Malformed(f"the frame: {error}", field="frame", allowed=allowed) from None
        for request in requests:
            if request.method == "CANCEL":
                self._cancel(request.id)
            elif request.id in self._open:
                detail = f"request {request.id} has no answer yet"
                raise Malformed(detail, field="id", allowed="an id that is free")
            else:
                self._begin(request)

    def _begin(self, request: RequestFrame) -> None:
        asked = self._open[request.id] = StreamRequest(request, self._requests.now())
        self._desk.begun()
        try:
            self._check_room(request)
            if not self._send(asked, request):
                asked.task = self._loop.create_task(self._handle(asked, request))
        except Exception as error:  # noqa: BLE001  # what goes wrong is an answer too
            self._tell(asked, partial(self._failed, request, error))

    def _check_room(self, request: RequestFrame) -> None:
        if len(self._open) > IN_FLIGHT:
            vital = is_vital(request.method, request.target)
            room = 2 * IN_FLIGHT if vital else IN_FLIGHT
            if len(self._open) > room:
                detail = f"{room} requests of this connection have no answer yet"
                raise LimitReached(detail, field="in_flight", limit=room)

    def _send(self, asked: StreamRequest, request: RequestFrame) -> bool:
        """Make it a command where it is one that most traffic consists of; else False."""
        target = request.target
        if request.method != "POST" or request.headers:
            return False
        if target.startswith(_LOCKS):
            name, _, action = target[len(_LOCKS) :].partition("/")
            change = locks.CHANGES.get(action)
            if change is not None and name:
                if action == "acquire" and self._desk.front.gateway.submissions.is_crowded():
                    asked.handler = change.handler
                    raise too_many()
                return self._change(asked, change, name)
        elif target.startswith(_SESSIONS) and target.endswith(_KEEPALIVE) and not request.body:
            number = target[len(_SESSIONS) : -len(_KEEPALIVE)]
            if sessions.is_id(number):
                session = int(number)
                caller = self._caller(KeepAlive((session,)))
                if caller is None:
                    return False
                asked.handler = sessions.keep_alive
                self._count(caller, vital=True)
                told = partial(self._kept, asked, caller, session)
                self._desk.front.gateway.send_keep_alive(session, told)
                return True
        return False

    def _caller(self, command: Command) -> Caller | None:
        """Who may send it; None where that is the door's to find out."""
        front = self._desk.front
        access, shown = front.machine.access, self._authorization
        return front.auth.permitted(access, shown, self._certificate, command)

    def _count(self, caller: Caller, *, vital: bool) -> None:
        """It is one request more of this caller. Raises RateLimited."""
        quotas = self._desk.front.quotas
        if quotas is not None:
            quotas.take(caller.identity or network(address_of(self._transport)), vital=vital)

    def _change(self, asked: StreamRequest, change: locks.Change, name: str) -> bool:
        asked.handler = change.handler
        vital = change is not locks.ACQUIRE
        shows = self._authorization is not None or self._certificate is not None
        named = shows or self._desk.front.machine.access.begun
        if not named:
            self._count(NOBODY, vital=vital)
        try:
            name, body = fields.name("name", decode(name)), cast(bytes, asked.request.body)
            plain = command = change.plain(name, body, True)
            if plain is None:
                command = change.command(name, change.body.decode(body, msgpack=True))
        except RaftcoordError:
            if named:
                return False  # who may not ask is not told what is wrong with it
            raise
        caller = self._caller(command)
        if caller is None:
            return False
        if named:
            self._count(caller, vital=vital)
        gateway = self._gateway
        if plain is not None:
            asked.change, asked.command, asked.caller = change, plain, caller
            group = gateway.send_plain(asked, self._group_told)
            if group is not None:
                asked.submission = Member(group, asked.seq)
                return True
        told = partial(self._changed, asked, change, command, caller)
        if isinstance(command, AcquireLock):
            asked.wait = gateway.send_acquire(command, told, caller=caller)
            asked.submission = asked.wait.submission
        else:
            asked.submission = gateway.send(command, told, caller=caller)
        return True

    def _changed(
        self,
        asked: StreamRequest,
        change: locks.Change,
        command: Any,
        caller: Caller,
        ended: CommandOutcome,
    ) -> None:
        if isinstance(ended, CommandResult):
            try:
                check_refusal(self._desk.front, asked, command, caller, ended)
            except RaftcoordError as error:
                ended = error
        self._settled(asked, change.answer, ended)

    def _settled(
        self, asked: StreamRequest, shape: Callable[[Any], Any], ended: CommandOutcome
    ) -> None:
        if isinstance(ended, RaftcoordError):
            self._tell(asked, partial(self._failed, asked.request, ended))
        else:
            self._tell(asked, partial(settled, ended, shape))

    def _kept(
        self,
        asked: StreamRequest,
        caller: Caller,
        session: int,
        left: int | None,
        revision: int,
        error: RaftcoordError | None,
    ) -> None:
        ended: CommandOutcome = error or CommandResult(KeptAlive((left,)), revision)
        if error is None:
            access = self._desk.front.machine.access
            try:
                access.check(KeepAlive((session,)), *caller)
            except RaftcoordError as lost:
                ended = lost
            if access.begun and caller == NOBODY:  # this node had not heard of it
                ended = Unauthenticated("this cluster wants a credential", reason="missing")
        self._settled(asked, partial(sessions.kept_alive, self._desk.front, session), ended)

    async def _handle(self, asked: StreamRequest, request: RequestFrame) -> None:
        """What a handler makes of it."""
        stand_in = cast(BaseRequest, StandIn(request, self._authorization, self._transport))
        call = Request.of(stand_in, request.method, request.target)
        has_name = bool(call.id)
        answer = await self._desk.handle(call)
        if has_name:
            answer.headers += self._desk.reports.header(call)
        if answer.messages is not None:
            answer = await self._follow(request, answer.messages)
        if answer.file is not None:
            answer.file.close()
            refusal = Malformed("a file comes over HTTP alone", field="target")
            answer = self._failed(request, refusal)
        asked.wait = answer.wait
        self._tell(asked, lambda: answer)

    async def _follow(self, request: RequestFrame, following: Messages) -> Response:
        """Send all messages on; the answer that ends them."""
        try:
            while True:
                for kind, place, value in await following.next():
                    more = {"event": kind, "id": place, "data": value}
                    self._rows.append((request.id, MORE, self._desk.revision(), more))
                self._write()
                await self.room()
        except RaftcoordError as error:
            return self._failed(request, error)
        finally:
            following.close()

    def _failed(self, request: RequestFrame, error: Exception) -> Response:
        return self._desk.failed(error, request.method, request.target)

    def _cancel(self, number: int) -> None:
        asked = self._open.get(number)
        if asked is not None and not asked.cancelled:
            self._take_back(asked)
            self._tell(asked, lambda: Response(None, status=CANCELLED))
            asked.cancelled = True

    def _take_back(self, asked: StreamRequest) -> None:
        wait, asked.wait = asked.wait, None
        if asked.task is not None and not asked.task.done():
            asked.task.cancel()  # which gives back what it acquires
        elif wait is not None:
            self._desk.front.gateway.acquires.abandon(wait)

    # Answers.

    def _tell(self, asked: StreamRequest, made: Made) -> None:
        """It has an answer, which leaves with the others of this turn."""
        if not asked.cancelled:
            self._told[asked] = made
            self._write_soon()

    def _tell_group(self, group: list[Any], ended: CommandOutcome | GroupResult) -> None:
        """Respond to plain commands after this turn of consensus."""
        self._groups.append((group, ended))
        self._write_soon()

    def _write_soon(self) -> None:
        if not self._writes:
            self._writes = True
            self._gateway.after_turn(self._write)

    def _write_groups(self) -> list[StreamRequest]:
        """Make the rows for plain commands that succeeded, and return these. All others are left to
        `_write`, or their grants are released if nobody reads the response."""
        groups, self._groups = self._groups, []
        closing, now, slow = self._transport.is_closing(), self._requests.now(), self._requests.slow
        done = []
        for group, ended in groups:
            for number, asked in enumerate(group):
                change, took = asked.change, now - asked.began
                if closing or asked.cancelled:
                    if change is locks.ACQUIRE:
                        self._gateway.acquires.give_back(asked, _one(ended, number))
                    continue
                if isinstance(ended, GroupResult) and took <= slow:
                    reply = ended.replies[number]
                    if type(reply) is change.reply:
                        with suppress(Exception):  # the way below meets the bug too, and reports it
                            value = change.answer(reply)
                            self._rows.append((asked.request.id, 200, ended.first + number, value))
                            self._requests.timings[change.handler, 200].add(took)
                            done.append(asked)
                            continue
                self._changed(asked, change, asked.command, asked.caller, _one(ended, number))
        return done

    def _write(self) -> None:
        done = self._write_groups()
        self._writes = False
        if self._transport.is_closing():
            return  # `close` takes back what is open
        told, self._told = self._told, {}
        rows, self._rows = self._rows, []
        for asked, made in told.items():
            try:
                answer = made()
            except Exception as error:  # noqa: BLE001  # an answer, and no wedge
                answer = self._failed(asked.request, error)
            if asked.task is None:  # else the door has counted it
                self._requests.answered(asked.handler, answer, asked)
            rows.append(self._row(asked.request.id, answer))
        if rows:
            self._write_rows(rows)
        for asked in (*done, *told):
            self._over(asked)

    def _row(self, number: int, answer: Response) -> tuple[Any, ...]:
        row = (number, answer.status, answer.revision or self._desk.revision(), answer.value)
        if not answer.headers:
            return row
        lines = answer.headers.decode().split("\r\n")[:-1]
        return (*row, dict(line.split(": ", 1) for line in lines))

    def _write_rows(self, rows: list[tuple[Any, ...]]) -> None:
        try:
            data = _encode(rows)
        except Exception as error:  # noqa: BLE001  # one answer that is none takes no other with it
            if len(rows) == 1:
                request = self._open[rows[0][0]].request
                rows = [self._row(request.id, self._failed(request, error))]
            for row in rows:
                self._write_rows([row])
            return
        if len(data) > MAX_FRAME and len(rows) > 1:
            self._write_rows(rows[: len(rows) // 2])
            self._write_rows(rows[len(rows) // 2 :])
        else:
            self._transport.write(_head(len(data)) + data)
            self._written += len(data)
            unread = self._transport.get_write_buffer_size()
            if unread > UNREAD and not self._watched:
                self._watched = True
                self._loop.call_later(event_stream.SLOW, self._watch_reader, self._written - unread)

    def _over(self, asked: StreamRequest) -> None:
        asked.wait = asked.task = asked.submission = (
            None  # they know each other: leave the collector nothing
        )
        del self._open[asked.request.id]
        self._desk.ended()

    async def room(self) -> None:
        """Return when the caller has read most of what was written."""
        # aiohttp would wake only one of those who wait for that.
        while self._transport.get_write_buffer_size() > UNREAD:  # noqa: ASYNC110
            await asyncio.sleep(LOOK)

    def _watch_reader(self, read: int) -> None:
        """See that the caller reads on. read: bytes of ours, the last time."""
        unread = self._transport.get_write_buffer_size()
        if self._written - unread == read and unread > UNREAD:
            self._cut_off(f"slow-reader: nothing was read for {event_stream.SLOW:g} s")
        elif unread > UNREAD:
            self._loop.call_later(event_stream.SLOW, self._watch_reader, self._written - unread)
        else:
            self._watched = False

    def _cut_off(self, why: str) -> None:
        said = int(WSCloseCode.POLICY_VIOLATION).to_bytes(2) + why.encode()
        self._transport.write(bytes((0x88, len(said))) + said)
        self._transport.close()
        self._loop.call_later(event_stream.LINGER, self._transport.abort)

    def close(self) -> None:
        """The connection is over: take back what has no answer, or one that was not written."""
        self._told.clear()  # a turn of `_write` may still be due
        for asked in list(self._open.values()):
            self._take_back(asked)
            asked.cancelled = True
            self._over(asked)


def _one(ended: CommandOutcome | GroupResult, number: int) -> CommandOutcome:
    """Return the outcome of one command of a group."""
    return ended.one(number) if isinstance(ended, GroupResult) else ended


def _head(size: int) -> bytes:
    """The head of a whole binary frame of a server (RFC 6455 §5.2)."""
    if size < 126:
        return bytes((0x82, size))
    if size < 1 << 16:
        return b"\x82\x7e" + size.to_bytes(2)
    return b"\x82\x7f" + size.to_bytes(8)


class StreamSocket(WebSocketResponse):
    """The response that is a WebSocket."""

    def __init__(self, desk: Desk) -> None:
        super().__init__(heartbeat=HEARTBEAT, max_msg_size=MAX_FRAME, compress=False)
        # The library would say which version it is, and of which Python.
        self.headers.update({"Date": date(), "Server": "raftcoord"})
        self._desk = desk

    async def prepare(self, request: BaseRequest) -> AbstractStreamWriter:
        """Shake hands, and serve the caller until the connection ends."""
        writer = await super().prepare(request)
        # aiohttp looked whether the upgrade was accepted before this was called, and took it for
        # declined: then it fails where more than 128 KiB wait to be read, and hangs up.
        request.protocol._upgraded = True
        transport = request.transport
        if transport is None:
            return writer
        stream = Stream(self._desk, transport, request.headers.get(HEADER))
        try:
            frames = 0
            while (message := await self.receive()).type is WSMsgType.BINARY:
                stream.take(message.data)
                await stream.room()
                frames += 1
                if not frames % FRAMES:  # what is there already comes without a pause
                    await asyncio.sleep(0)
        except RaftcoordError as error:
            stream.close()
            asyncio.get_running_loop().call_later(event_stream.LINGER, transport.abort)
            said = f"{error.slug}: {error.detail}".encode()[:120].decode(errors="ignore")
            await self.close(code=WSCloseCode.POLICY_VIOLATION, message=said.encode())
        finally:
            stream.close()
        return writer
