"""An HTTP/2 connection (RFC 9113) that runs a task for each gRPC call.

h2 spends up to 0.2 ms on a frame of 15 bytes, so one read of a socket could take seconds. The input
is therefore parsed in small slices, and all connections share four pacers: for parsing, new calls,
running calls and keepalives. None of these waits behind another, and none can starve another.
"""

import asyncio
import logging
from functools import lru_cache, partial
from typing import Any, Final

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes, Settings
from hpack import Encoder, NeverIndexedHeaderTuple

from raftcoord.server.connections.connection import KEEP_ALIVE, UNREAD_BODY_LINGER
from raftcoord.server.connections.dispatch import HttpApp
from raftcoord.server.connections.http2 import (
    Handover,
    Http2Protocol,
    shutdown_notice_frame,
    stream_limit_frame,
)
from raftcoord.server.flow.pacing import Pacer
from raftcoord.server.grpc.call_queue import CallQueue, NewCall
from raftcoord.server.grpc.limits import (
    CANCELLED_PER_TURN,
    MAX_STREAMS,
    SHORT_CALLS,
    STEP,
    CallLimits,
)
from raftcoord.server.grpc.services import is_keepalive, serve
from raftcoord.server.grpc.stream import FRAME, CallFailed, Stream
from raftcoord.server.handling.streaming import SLOW_READER_TIMEOUT
from raftcoord.server.routes.etcd.wire import Code

_log = logging.getLogger("raftcoord.door")

MAX_RESETS: Final = 2 * SHORT_CALLS
"""New calls that a client may cancel per second (CVE-2023-44487)."""
NEW_FOR: Final = 1.0
"""Seconds for which a call is new. A client may cancel thousands of older watches at once."""
SCAN_INTERVAL: Final = 64
"""New streams after which h2 counts the open ones, and forgets the closed ones."""
MAX_SETTINGS: Final = 16
"""SETTINGS frames per second. Each can change the window of every stream."""
MAX_HEADER_BYTES: Final = 16 << 10
LARGE_MESSAGES: Final = 4
"""Large messages that are received at the same time. The others wait in their stream's window."""
STREAM_WINDOW: Final = 65_535
"""Unread bytes of a stream; the default of RFC 9113 §6.9.2."""
SLICE: Final = 512
"""Bytes that are parsed at once."""


class _Excess(Exception):
    """A limit that ends the whole connection."""


class _CachingEncoder(Encoder):
    """HPACK encoder that uses no dynamic table, so that equal headers have equal blocks."""

    def encode(self, headers: Any, huffman: bool = True) -> bytes:
        # Even an empty table must confirm a size that the client has set (RFC 7541 §4.2).
        resize = super().encode(()) if self.table_size_changes else b""
        return resize + _header_block(tuple(headers))


@lru_cache(maxsize=16)
def _header_block(headers: tuple[tuple[bytes, bytes], ...]) -> bytes:
    return Encoder().encode([NeverIndexedHeaderTuple(*header) for header in headers], huffman=False)


class _H2(H2Connection):
    DEFAULT_MAX_HEADER_LIST_SIZE = MAX_HEADER_BYTES
    MAX_CLOSED_STREAMS = 2 * SHORT_CALLS  # by default, each connection remembers 65,536

    def __init__(self) -> None:
        config = H2Configuration(
            client_side=False,
            validate_outbound_headers=False,
            normalize_outbound_headers=False,
            normalize_inbound_headers=False,  # it only joins cookies
        )
        super().__init__(config)
        self.encoder = _CachingEncoder()
        limits = {
            SettingCodes.MAX_CONCURRENT_STREAMS: SHORT_CALLS,
            SettingCodes.MAX_HEADER_LIST_SIZE: MAX_HEADER_BYTES,
        }
        self.local_settings = Settings(client=False, initial_values=limits)
        self.initiate_connection()
        # The announced limit moves while calls are on their way, so h2 enforces only its maximum.
        limits[SettingCodes.MAX_CONCURRENT_STREAMS] = MAX_STREAMS
        self.local_settings = Settings(client=False, initial_values=limits)
        # This window bounds the unread input of all streams. Blocked short calls must not use it
        # up, and h2 renews it when half of it has been consumed.
        self.increment_flow_control_window(2 * (SHORT_CALLS + STEP) * STREAM_WINDOW)
        self._open_at_scan = 0

    @property
    def open_inbound_streams(self) -> int:
        """The count at the last scan. h2 would scan thousands of streams for each new one."""
        if len(self.streams) >= self._open_at_scan + SCAN_INTERVAL:
            self._open_at_scan = super().open_inbound_streams
        return self._open_at_scan

    def _receive_goaway_frame(self, frame: object) -> tuple[list[Any], list[events.Event]]:
        """Let open calls finish (RFC 9113 §6.8), which h2 would forbid. The client then closes."""
        return [], []


class _RateLimit:
    """A limit on events per second."""

    def __init__(self, limit: int, what: str) -> None:
        self._limit, self._what = limit, what
        self._count, self._until = 0, 0.0

    def count(self, now: float) -> None:
        """Count an event. Raises _Excess."""
        if now >= self._until:
            self._count, self._until = 0, now + 1
        self._count += 1
        if self._count > self._limit:
            raise _Excess(f"more than {self._limit} {self._what} in a second")


class GrpcConnection(Http2Protocol):
    """One client's connection.

    Args:
        pacer: is not that of the handlers, whose long queues would delay every message.

    Attributes:
        large_messages: the places of `LARGE_MESSAGES`.
        writable: is set while the transport accepts data.
        unsent: bytes of all streams' messages that wait for the client.
        is_stopping: the connection closes once its calls have ended.
    """

    def __init__(self, app: HttpApp, pacer: Pacer, handover: Handover) -> None:
        super().__init__(handover)
        self.h2: H2Connection = _H2()
        self.large_messages = asyncio.Semaphore(LARGE_MESSAGES)
        self.writable = asyncio.Event()
        self.writable.set()
        self.unsent = 0
        self.is_stopping = False
        self._app = app
        self._call_pacer = pacer
        self._input_pacer = pacer.urgent
        self._keepalive_pacer = self._input_pacer.urgent
        self._running_pacer = self._keepalive_pacer.urgent
        self._queue = CallQueue(self._start_call)
        self._loop = asyncio.get_running_loop()
        self._transport = handover.transport
        self._input = asyncio.StreamReader()
        self._input.set_transport(self._transport)  # which it pauses while its buffer is full
        self._output = bytearray()
        self._is_flush_scheduled = False
        self._incomplete = 0  # bytes that h2 has taken without any effect
        self._calls: dict[int, tuple[Stream, asyncio.Task[None]]] = {}
        self._limits = CallLimits(lambda streams: self._send_frame(stream_limit_frame(streams)))
        self._resets = _RateLimit(MAX_RESETS, "cancelled calls")
        self._settings = _RateLimit(MAX_SETTINGS, "SETTINGS frames")
        self._idle_since = self._loop.time()
        self._idle_timer = self._loop.call_later(KEEP_ALIVE, self._close_if_idle)
        self._pause_timer: asyncio.TimerHandle | None = None
        self._reader = self._loop.create_task(self._read())

    # Input.

    def data_received(self, data: bytes) -> None:
        self._input.feed_data(data)
        self._queue.received(len(data))

    async def _read(self) -> None:
        try:
            while True:
                data = await self._input.read(SLICE)
                await self._queue.may_parse.wait()
                await self.writable.wait()  # otherwise the responses to pings would pile up
                await self._input_pacer.next_turn()
                for event in self._parse(data):
                    self._on_event(event)
                self._queue.parsed(len(data))
        except _Excess as error:
            self._close(ErrorCodes.ENHANCE_YOUR_CALM, str(error))
        except ProtocolError as error:
            self.h2.clear_outbound_data_buffer()  # h2's own GOAWAY has no reason
            self._close(error.error_code, str(error))
        except Exception:  # noqa: BLE001  # the client must not wait for a task that has ended
            _log.exception("a gRPC connection failed")
            self._close(ErrorCodes.INTERNAL_ERROR, "internal error; see the node's log")

    def _parse(self, data: bytes) -> list[events.Event]:
        self._output += self.h2.data_to_send()
        had_window = self.h2.outbound_flow_control_window > 0
        found = self.h2.receive_data(data)
        if not had_window and self.h2.outbound_flow_control_window > 0:
            self._wake_senders()
        response = self.h2.data_to_send()
        self._output += response
        self.flush_soon()
        # h2 checks sizes only after buffering a frame of 16 MiB, or decoding a header of 1 MiB.
        self._incomplete = 0 if found or response else self._incomplete + len(data)
        if self._incomplete > 2 * FRAME:
            raise _Excess(f"a frame or a header block has more than {MAX_HEADER_BYTES} bytes")
        return found

    def _on_event(self, event: events.Event) -> None:
        number = getattr(event, "stream_id", 0)
        if number in self._queue.waiting:
            self._queue.waiting[number].events.append(event)
            if isinstance(event, events.StreamReset):  # it ends in the same way as any other call
                self._start_call(self._queue.waiting.pop(number))
        elif number in self._calls:
            self._on_call_event(number, self._calls[number][0], event)
        elif isinstance(event, events.RequestReceived):
            self._accept(NewCall(number, dict(event.headers), self._loop.time()))
        elif isinstance(event, events.RemoteSettingsChanged):
            self._settings.count(self._loop.time())
            self._wake_senders()
        else:
            assert not isinstance(event, events.DataReceived), "a call ends after its stream"

    def _on_call_event(self, number: int, stream: Stream, event: events.Event) -> None:
        if isinstance(event, events.DataReceived):
            stream.data_received(event.data)
            if padding := event.flow_controlled_length - len(event.data):
                self.h2.acknowledge_received_data(padding, number)
        elif isinstance(event, events.StreamEnded):
            stream.input_ended = True
            stream.readable.set()
        elif isinstance(event, events.StreamReset):
            self._cancel(number)
            # Behind a backlog, an ordinary client cancels thousands of calls as their deadlines
            # pass. The queue then limits how fast its calls start, but keepalives bypass it.
            is_limited = self._queue.waiting and stream.pacer is not self._keepalive_pacer
            if self._loop.time() - stream.opened_at < NEW_FOR and not is_limited:
                self._resets.count(self._loop.time())
        elif isinstance(event, events.WindowUpdated):
            stream.has_window.set()

    def _wake_senders(self) -> None:
        for stream, _ in self._calls.values():
            stream.has_window.set()

    # Calls.

    def _accept(self, call: NewCall) -> None:
        self._app.request_started()
        if is_keepalive(call.headers):
            self._start_call(call)
        else:
            self._queue.add(call)

    def _start_call(self, call: NewCall) -> None:
        if is_keepalive(call.headers):
            first = later = self._keepalive_pacer
        else:
            first = self._call_pacer
            later = self._running_pacer
        stream = Stream(self, call.number, call.opened_at, pacer=first, later_pacer=later)
        task = self._loop.create_task(self._run_call(call.number, stream, call.headers))
        self._calls[call.number] = stream, task
        task.add_done_callback(partial(self._call_ended, call.number))
        for event in call.events:
            self._on_call_event(call.number, stream, event)

    async def _run_call(self, number: int, stream: Stream, headers: dict[bytes, bytes]) -> None:
        await stream.pacer.next_turn()
        self._queue.release(number)
        if not headers.get(b"content-type", b"").startswith(b"application/grpc"):
            stream.reject_http()
            return
        code, text = Code.OK, ""
        try:
            await serve(self._app.context, self.handover, stream, headers, self._limits)
        except* CallFailed as failures:
            first = failures.exceptions[0]
            assert isinstance(first, CallFailed)
            code, text = first.code, first.text
        except* Exception:  # noqa: BLE001  # even a bug gets a response
            _log.exception("a gRPC call failed")
            code, text = Code.UNKNOWN, "internal error; see the node's log"
        if code != Code.OK:
            await stream.pacer.next_turn()  # thousands of calls fail at once if the leader is lost
        stream.finish(code, text)

    def _cancel(self, number: int) -> None:
        stream, task = self._calls[number]
        stream.is_closed = True
        task.cancel()

    def _call_ended(self, number: int, task: asyncio.Task[None]) -> None:
        self._calls.pop(number)[0].release()
        self._queue.release(number)
        self._app.request_finished()
        self._idle_since = self._loop.time()
        if self._is_idle() and (self.is_stopping or self.handover.is_spare()):
            self._close()

    def _is_idle(self) -> bool:
        return not self._calls and not self._queue.waiting

    # Output.

    def _send_frame(self, frame: bytes) -> None:
        """Send a frame that must not change h2's state."""
        self._output += self.h2.data_to_send() + frame
        self.flush_soon()

    def flush_soon(self) -> None:
        """Write the frames of this turn together."""
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_scheduled = False
        data = self._output + self.h2.data_to_send()
        self._output.clear()
        if data and not self._transport.is_closing():
            self._transport.write(data)

    def pause_writing(self) -> None:
        self.writable.clear()
        self._pause_timer = self._loop.call_later(SLOW_READER_TIMEOUT, self._transport.abort)

    def resume_writing(self) -> None:
        self.writable.set()
        if self._pause_timer is not None:
            self._pause_timer.cancel()

    # Closing.

    def stop(self) -> None:
        # Without the notice, clients would resume their streams on this connection, and keep it
        # open. h2's own GOAWAY has to wait for the calls, because h2 sends nothing after it.
        self._send_frame(shutdown_notice_frame())
        self.is_stopping = True
        for stream, _ in self._calls.values():
            stream.readable.set()
        if self._is_idle():
            self._close()

    def _close_if_idle(self) -> None:
        left = self._idle_since + KEEP_ALIVE - self._loop.time() if self._is_idle() else KEEP_ALIVE
        if left > 0:
            self._idle_timer = self._loop.call_later(left, self._close_if_idle)
        else:
            self._close()

    def _close(self, code: int = ErrorCodes.NO_ERROR, reason: str = "") -> None:
        self._end_tasks()
        if not self._transport.is_closing():
            self.h2.close_connection(code, reason[:200].encode())
            self._flush()
            self._transport.close()
            self._loop.call_later(UNREAD_BODY_LINGER, self._transport.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        self._end_tasks()
        super().connection_lost(exc)

    def _end_tasks(self) -> None:
        self._reader.cancel()
        self._idle_timer.cancel()
        while self._queue.waiting:
            self._queue.waiting.popitem()
            self._app.request_finished()
        for stream, _ in self._calls.values():
            stream.is_closed = True
        self._cancel_in_turns([task for _, task in self._calls.values()])

    def _cancel_in_turns(self, tasks: list[asyncio.Task[None]]) -> None:
        for task in tasks[:CANCELLED_PER_TURN]:
            task.cancel()
        if rest := tasks[CANCELLED_PER_TURN:]:
            self._loop.call_soon(self._cancel_in_turns, rest)
