"""Many watches on one stream. Each is a request for etcd's watch route, with a task that sends it.

A client resumes **all** watches of a stream after the revision of a progress response. So that
response waits until every watch has been sent everything up to the node's current revision. An
earlier one would lose events at the next reconnect; one with an older revision would repeat some.
"""

import asyncio
from contextlib import closing
from itertools import count, filterfalse

from raftcoord.errors import Overloaded, RaftcoordError
from raftcoord.server.grpc.calls import NO_LEADER, Call, failed
from raftcoord.server.grpc.limits import CANCELLED_PER_TURN
from raftcoord.server.grpc.stream import CallFailed
from raftcoord.server.handling.response import Response
from raftcoord.server.routes.etcd.encoding import Body
from raftcoord.server.routes.etcd.watch import NO_WATCH, Watch
from raftcoord.server.routes.etcd.wire import Code, Failure, header

MIN_PAUSE, MAX_PAUSE = 0.005, 0.25
"""Seconds between checks whether all watches have caught up. A watch that skips the changes of
other keys sends nothing that could trigger the check."""
FULL_PAUSE, FULL_PAUSE_PER_WATCH = 1.0, 0.002
"""Seconds after which a full node tries a message once more, and then ends its stream. Go returns
within 0.1 s and creates all watches of the stream again, so the pause grows with their number."""


async def serve_watches(call: Call) -> None:
    """Serve a stream until the client has closed its side and no watch is left."""
    with closing(_WatchStream(call)) as stream:
        try:
            await stream.run()
        except* CallFailed as failures:
            if call.requires_leader or str(failures.exceptions[0]) != NO_LEADER:
                raise
            text = "this node has no leader; watch at another node"
            raise CallFailed(Code.UNAVAILABLE, text) from None


class _WatchStream:
    """The open watches of one stream, by their ids."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._tasks = asyncio.TaskGroup()
        self._watches: dict[int, Watch] = {}
        self._senders: dict[int, asyncio.Task[None]] = {}
        # A generator expression would refer to `self`, and so form a reference cycle.
        self._unused_ids = filterfalse(self._watches.__contains__, count())
        self._progress_requests = 0
        self._reporter: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Serve the stream. Raises CallFailed in a group."""
        async with self._tasks:
            try:
                await self._handle_requests()
            except (asyncio.CancelledError, CallFailed):
                if self._reporter is not None:
                    self._reporter.cancel()  # it must not overlook a watch that has ended behind
                for cancelled, number in enumerate(list(self._senders), 1):
                    self._end(number)
                    if not cancelled % CANCELLED_PER_TURN:
                        await asyncio.sleep(0)
                raise

    async def _handle_requests(self) -> None:
        """Handle the requests in order: the Go client matches creations by their position."""
        while (message := await self._call.receive()) is not None:
            if "create_request" in message:
                await self._create(message["create_request"])
            elif "cancel_request" in message:
                await self._cancel(message["cancel_request"].get("watch_id", 0))
            elif "progress_request" in message:
                if isinstance(response := await self._attempt(message), Failure):
                    raise CallFailed(response.code, response.text)
                self._request_progress()

    def close(self) -> None:
        """Release the places of all watches."""
        for watch in self._watches.values():
            watch.close()

    async def _attempt(self, message: Body) -> Response:
        """Return the route's response. Raises CallFailed if it is a temporary failure."""
        response = await self._call.attempt_within_rate(message)
        if isinstance(response, Failure) and response.slug == Overloaded.slug:
            await asyncio.sleep(FULL_PAUSE + FULL_PAUSE_PER_WATCH * len(self._watches))
            response = await self._call.attempt_within_rate(message)
        if isinstance(response, Failure) and response.code == Code.UNAVAILABLE:
            raise CallFailed(response.code, response.text)
        return response

    async def _create(self, create: Body) -> None:
        """Open a watch, or tell the client why not."""
        number = create.get("watch_id") or next(self._unused_ids)
        if number in self._watches or number == NO_WATCH:
            await self._reject("mvcc: duplicate watch ID provided on the WatchStream")
            return
        response = await self._attempt({"create_request": {**create, "watch_id": number}})
        if isinstance(response, Failure):
            await self._reject(response.text)
            return
        watch: Watch = response.value
        self._watches[number] = watch
        await self._send_next(watch)
        self._senders[number] = self._tasks.create_task(self._follow(number, watch))

    async def _follow(self, number: int, watch: Watch) -> None:
        try:
            while not watch.is_cancelled:
                await self._send_next(watch)
        except RaftcoordError as error:
            failure = failed(error)
            if failure.code != Code.PERMISSION_DENIED:
                raise failure from None
            await self._call.stream.send([watch.cancel(cancel_reason=failure.text).value])
        self._watches.pop(number).close()
        del self._senders[number]

    async def _send_next(self, watch: Watch) -> None:
        await self._call.stream.send([message.value for message in await watch.next()])

    async def _reject(self, reason: str) -> None:
        await self._send_without_id(created=True, canceled=True, cancel_reason=reason)

    async def _cancel(self, number: int) -> None:
        """End a watch and confirm that. As in etcd, an unknown id gets no response."""
        if (watch := self._end(number)) is not None:
            await self._call.stream.send([watch.cancel().value])

    def _end(self, number: int) -> Watch | None:
        """End and return a watch, if it is open."""
        if (watch := self._watches.pop(number, None)) is not None:
            self._senders.pop(number).cancel()
            watch.close()
        return watch

    def _request_progress(self) -> None:
        """Respond once all watches have caught up, without delaying other requests."""
        self._progress_requests += 1
        if self._progress_requests == 1:
            self._reporter = self._tasks.create_task(self._report_progress())

    async def _report_progress(self) -> None:
        pause = MIN_PAUSE
        while self._progress_requests:
            if all(watch.is_current() for watch in self._watches.values()):
                await self._send_without_id()
                self._progress_requests -= 1
            else:
                await asyncio.sleep(pause)
                pause = min(2 * pause, MAX_PAUSE)

    async def _send_without_id(self, **fields: object) -> None:
        head = header(self._call.context)
        await self._call.send({"header": head, "watch_id": NO_WATCH, **fields})
