"""The fixture `queues`, which delays the new connections of a `scene`."""

import asyncio
from collections import Counter

import pytest

from chaos.simulation.clients.streams import Connector
from raftcoord.client.transport import standby


class Queues:
    """Delays of new connections.

    Attributes:
        delay: returns the seconds that a request's new connection takes.
        begun: the number of connections by port.
        waiting: the number of those that are still delayed.
    """

    def __init__(self):
        self.delay = lambda _: 0.0
        self.begun = Counter()
        self.waiting = 0


@pytest.fixture
def queues(monkeypatch):
    made, connect = Queues(), Connector._create_connection

    async def delayed(connector, request, *rest):
        made.begun[request.url.port] += 1
        made.waiting += 1
        try:
            await asyncio.sleep(min(made.delay(request), 1000.0))
        finally:
            made.waiting -= 1
        return await connect(connector, request, *rest)

    monkeypatch.setattr(Connector, "_create_connection", delayed)
    monkeypatch.setattr(standby, "FIRST_DELAY", (1000.0, 1000.0))
    return made
