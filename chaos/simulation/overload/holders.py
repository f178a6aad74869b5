"""Clients that renew a short lease over HTTP."""

from __future__ import annotations

import asyncio

from chaos.simulation.clients.connections import HttpConnection
from chaos.simulation.judges.base import CLIENT_LEASES
from chaos.simulation.overload.crowd import connect, post
from chaos.simulation.violation import Violation
from chaos.workloads.driver.requests import Request
from chaos.workloads.driver.responses import ObservedResult

TTL = 3.0


class Holder:
    """A client with a session, which it renews after each third of `TTL`.

    Args:
        keeps_connection: if false, each request uses a new connection, as with curl.
    """

    def __init__(self, port: int, *, keeps_connection: bool) -> None:
        self._port = port
        self._keeps_connection = keeps_connection
        self._connection: HttpConnection | None = None

    async def hold(self, delay: float) -> None:
        """Open the session after `delay` seconds. Raises a violation if a renewal fails."""
        await asyncio.sleep(delay)
        now = asyncio.get_running_loop().time
        sent = now()
        opened = await self._send(post("/v1/sessions", ttl=TTL), sent + TTL)
        keepalive = post(f"/v1/sessions/{opened.answer['id']}/keepalive")
        while True:
            await asyncio.sleep(sent + TTL / 3 - now())
            expiry, sent = sent + TTL, now()
            await self._send(keepalive, expiry)

    async def _send(self, request: Request, expiry: float) -> ObservedResult:
        try:
            async with asyncio.timeout_at(expiry):
                self._connection = self._connection or await connect(self._port)
                result = await self._connection.send(request, 2 * TTL)
        except TimeoutError:
            missing = "response" if self._connection else "connection"
            raise self._violation(f"lost its lease of {TTL:g} s, waiting for a {missing}") from None
        if result.outcome != "ok":
            raise self._violation(f"failed with {request.path}: {result.slug or result.why}")
        if not self._keeps_connection:
            self._connection.close()
            self._connection = None
        return result

    def _violation(self, text: str) -> Violation:
        way = "a kept connection" if self._keeps_connection else "new connections"
        return Violation(CLIENT_LEASES, f"a holder with {way} {text}")
