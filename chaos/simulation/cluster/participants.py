"""Simulated transaction participants that receive decision callbacks and randomly fail or hang."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

import msgspec

from chaos.simulation.observer import Observer
from chaos.simulation.runtime.loop import VirtualLoop
from raftcoord.server.saga_callbacks.sender import HttpRequest, HttpResponse, NotDelivered

URL = "http://receiver.example/"
SECRET = b"known to the receivers"


class Participants:
    """Shared state of all participants. While `calm` is set, they always succeed.

    Attributes:
        routes: URL prefix → handler of a message and its timeout, replacing the default behaviour.
    """

    def __init__(self, loop: VirtualLoop, seed: int) -> None:
        self.calm = False
        self.routes: dict[str, Callable[[dict[str, Any], float], Awaitable[HttpResponse]]] = {}
        self.loop = loop
        self.random = Random(f"{seed}/receivers")


class SimSender:
    """One member's callback sender."""

    def __init__(self, participants: Participants, member: str, observers: Observer) -> None:
        self._participants = participants
        self._member = member
        self._observers = observers

    def time(self) -> float:
        """Return the virtual time, which is never compared with another clock."""
        return self._participants.loop.time()

    async def send(self, request: HttpRequest) -> HttpResponse:
        """Deliver a callback and return the response, or raise NotDelivered."""
        participants, message = self._participants, msgspec.json.decode(request.body)
        random = participants.random
        self._report(message, None)
        for prefix, serve in participants.routes.items():
            if request.url.startswith(prefix):
                response = await serve(message, request.timeout)
                self._report(message, response.status, response.body)
                return response
        await asyncio.sleep(random.uniform(0.001, 0.05))
        draw = 1.0 if participants.calm else random.random()
        if draw < 0.1:
            await asyncio.sleep(random.uniform(0.1, 3.0))
        if draw < 0.2:
            raise NotDelivered("nobody answered")
        status = 500 if draw < 0.35 else 200
        self._report(message, status)
        if 0.35 < draw < 0.45:
            raise NotDelivered("the answer was lost")
        return HttpResponse(status)

    def _report(self, message: dict[str, Any], status: int | None, body: bytes = b"") -> None:
        self._observers.notified(
            self._participants.loop.time(), self._member, message, status, body
        )

    async def close(self) -> None:
        """Do nothing; there are no connections to close."""
