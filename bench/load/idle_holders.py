"""Imitations of a Python client that holds one lock, and does nothing else.

10,000 real clients would take the processor time that the nodes need. An imitation sends the same
requests at the same times, keeps a standby, and changes its node for the same reasons and with the
same patience; see `imitation.nodes`.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Sequence
from functools import partial
from time import monotonic

from bench.load.imitation.nodes import Fleet, HolderNodes
from bench.load.imitation.stream import HolderStream
from raftcoord.client import leases
from raftcoord.client.transport.retries import is_node_specific
from raftcoord.client.transport.stream import Response, error_of
from raftcoord.errors import SessionGone, UnknownSession


class IdleHolder:
    """One holder.

    Args:
        addresses: "host:port" of each node, in the order in which to try them.

    Attributes:
        has_acquired: whether the lock has been granted, even if it was lost later.
        least_left: the least seconds that the lock's lease has had left when a renewal succeeded.
        term: the highest Raft term that a renewal has reported.
    """

    def __init__(self, name: str, fleet: Fleet, addresses: Sequence[str]) -> None:
        self.has_acquired = False
        self.least_left = fleet.ttl
        self.term = 0
        self.nodes = HolderNodes(fleet, list(addresses))
        self._name = name
        self._ttl = fleet.ttl
        self._session = 0
        self._renewed_at = -math.inf  # when the last successful renewal was sent
        self._renew_at = 0.0

    def left(self) -> float:
        """Return the seconds until a client would report the lock as lost."""
        lasts = self._ttl * (1 - leases.RATE_ERROR) - leases.MARGIN
        return self._renewed_at + lasts - monotonic()

    async def acquire(self) -> None:
        """Take the lock, and ask again after each failure, as a program that needs it does."""
        try:
            while not self.has_acquired:
                try:
                    await self._try_to_acquire()
                except OSError:
                    await asyncio.sleep(random.uniform(0.5, 1.5))
        except BaseException:
            self.nodes.close()
            raise

    async def _try_to_acquire(self) -> None:
        if self.left() <= 0:
            stream, sent = await self.nodes.connect(), monotonic()
            body = {"ttl": self._ttl, "meta": {"host": self._name, "pid": 1}}
            self._session = (await stream.request("POST", "/v1/sessions", body))["id"]
            self._record_renewal(sent)
            if (sent := monotonic()) >= self._renew_at:  # the opening may have outlasted the ttl
                await stream.request("POST", f"/v1/sessions/{self._session}/keepalive")
                self._record_renewal(sent)
        renewer = asyncio.create_task(self._keep_alive())
        try:
            stream = await self.nodes.connect()
            holder = {"session": self._session, "owner": self._name}
            await stream.request("POST", f"/v1/locks/{self._name}/acquire", holder)
        finally:
            renewer.cancel()
        self.has_acquired = self.left() > 0
        self.least_left = self._ttl

    async def hold(self) -> None:
        """Renew the lease until it is lost, or until cancelled."""
        try:
            await self._keep_alive()
        finally:
            self.nodes.close()

    async def _keep_alive(self) -> None:
        while self.left() > 0:
            await asyncio.sleep(self._renew_at - monotonic())
            await self._renew()

    async def _renew(self) -> None:
        """Send one renewal, and wait until it is overdue. A later response still counts."""
        sent, response = monotonic(), None
        seconds = max(self._ttl / leases.ATTEMPTS_PER_TTL, leases.MIN_ATTEMPT_TIMEOUT)
        try:
            async with asyncio.timeout(seconds):
                stream = await self.nodes.connect()
                response = stream.send("POST", f"/v1/sessions/{self._session}/keepalive")
                response.add_done_callback(partial(self._on_renewal, stream, sent))
                await asyncio.shield(response)
        except TimeoutError:
            if response is not None:
                self.nodes.suspect(response, sent)

    def _on_renewal(
        self, stream: HolderStream, sent: float, done: asyncio.Future[Response | None]
    ) -> None:
        response = done.result()
        if response is None or self.left() <= 0 or sent < self._renewed_at:
            return
        if response.status == 200:
            self.least_left = min(self.least_left, self.left())
            self._record_renewal(sent)
            self.term = max(self.term, response.value["term"])
            self.nodes.term.report(response.value["term"])
            self.nodes.keep_standby()
        elif isinstance(error := error_of(response), (UnknownSession, SessionGone)):
            self._renewed_at = -math.inf
        elif is_node_specific(error):
            self.nodes.fail_over(stream)
        else:
            self._renew_at = monotonic() + leases.RETRY_DELAY

    def _record_renewal(self, sent: float) -> None:
        self._renewed_at = sent
        self._renew_at = sent + leases.renewal_interval(self._ttl)
