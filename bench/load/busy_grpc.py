"""Programs that share one gRPC connection among their lock cycles and their keepalives.

etcd's Go client works like this, so its keepalives arrive behind its own writes.
"""

from __future__ import annotations

import asyncio
import copy
import itertools
import ssl
from contextlib import suppress
from time import monotonic

from bench.load.dialects import Conversation, UnexpectedResponse
from bench.load.etcd_mutex import EtcdMutex, fields_of, granted_lease, lease_grant
from bench.load.flood import Window
from bench.load.grpc import SharedGrpcConnection, call, field
from bench.load.holders import RENEWALS, RETRY

CALLERS_PER_CONNECTION = 200
_NAMES = itertools.count()


class BusyProgram:
    """A connection, and the lease that a program renews on it. See `Holder` for the attributes."""

    keeps_connection = True

    def __init__(self, ttl: int) -> None:
        self.connection = SharedGrpcConnection()
        self.latencies: list[float] = []
        self.lost = False
        self._ttl = ttl
        self.lease = 0
        self._expires = 0.0

    async def acquire(self) -> None:
        """Obtain the lease. Raises UnexpectedResponse."""
        self._expires = monotonic() + self._ttl
        self.lease = granted_lease((200, await self.connection.call(lease_grant(self._ttl))))

    async def hold(self, stop: asyncio.Event) -> None:
        """Renew the lease on schedule, and once more after `stop` to confirm that it exists."""
        pause, is_stopped = 0.0, False
        while not (is_stopped or self.lost):
            try:
                is_stopped = await asyncio.wait_for(stop.wait(), pause)
            except TimeoutError:
                is_stopped = stop.is_set()
            begun = monotonic()
            try:
                await asyncio.wait_for(self._renew(), self._expires - begun)
            except TimeoutError:
                self.lost = True
            self.latencies.append(monotonic() - begun)
            pause = self._ttl / RENEWALS - self.latencies[-1]

    async def _renew(self) -> None:
        request = call(b"/etcdserverpb.Lease/LeaseKeepAlive", field(1, self.lease))
        while True:
            sent = monotonic()
            # The response for an expired lease has nothing after the lease's id.
            if len(fields_of(await self.connection.exchange(request))) > len(field(2, self.lease)):
                self._expires = sent + self._ttl
                return
            await asyncio.sleep(RETRY)


class GrpcFlood:
    """Callers that begin their next lock cycle at once, with the methods of a `Flood`.

    Args:
        host: "host:port".
        ttl, lock_ttl: seconds of each program's own lease, and of that of its locks.
        tls: a context that offers HTTP/2; None for plain text.
    """

    def __init__(self, host: str, *, ttl: int, lock_ttl: int, tls: ssl.SSLContext | None) -> None:
        self.programs: list[BusyProgram] = []
        self._host = host
        self._ttl = ttl
        self._lock_ttl = lock_ttl
        self._tls = tls
        self._window = Window()
        self._callers: list[tuple[SharedGrpcConnection, EtcdMutex]] = []
        self._cycles: list[asyncio.Task[None]] = []
        self._renewals: list[asyncio.Task[None]] = []
        self._stop = asyncio.Event()

    async def connect(self, callers: int) -> None:
        """Open the connections, and obtain the leases. Raises OSError."""
        for first in range(0, callers, CALLERS_PER_CONNECTION):
            program, mutex = BusyProgram(self._ttl), EtcdMutex(self._host, "", self._lock_ttl)
            self.programs.append(program)
            link = program.connection
            await link.connect(mutex.address, self._tls)
            try:
                await self._converse(link, mutex.setup())
                await program.acquire()
            except UnexpectedResponse as error:
                raise OSError(f"a lease request to {self._host} failed: {error}") from error
            self._renewals.append(asyncio.create_task(program.hold(self._stop)))
            self._callers += [(link, mutex)] * min(CALLERS_PER_CONNECTION, callers - first)

    async def run(self, seconds: float) -> Window:
        """Send requests for this long. Pending ones count in the next call, if there is one."""
        self._window = window = Window()
        begun = monotonic()
        while self._callers:
            self._cycles.append(asyncio.create_task(self._cycle(*self._callers.pop())))
        await asyncio.sleep(seconds)
        self._window = Window()
        window.seconds = monotonic() - begun
        return window

    async def confirm_leases(self) -> None:
        """Let each program renew its lease for the last time."""
        self._stop.set()
        await asyncio.gather(*self._renewals)

    def close(self) -> None:
        """Close all connections."""
        for task in (*self._cycles, *self._renewals):
            task.cancel()
        for program in self.programs:
            program.connection.close()

    async def _cycle(self, link: SharedGrpcConnection, shared: EtcdMutex) -> None:
        mutex = copy.copy(shared)
        mutex.rename(f"flood-{next(_NAMES)}")
        while link.is_open:
            try:
                await self._converse(link, mutex.operations["lock"]())
            except UnexpectedResponse:
                self._window.rejected += 1
                mutex.rename(f"flood-{next(_NAMES)}")  # the outcome may be unknown
        self._window.errors["the node has closed a gRPC connection"] += 1

    async def _converse(self, link: SharedGrpcConnection, conversation: Conversation) -> None:
        """Make the conversation's calls. Raises UnexpectedResponse."""
        request = next(conversation)
        with suppress(StopIteration):
            while True:
                sent = monotonic()
                if message := await link.call(request):
                    self._window.served.append(monotonic() - sent)
                request = conversation.send((200, message))
