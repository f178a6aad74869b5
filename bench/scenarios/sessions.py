"""Processor time for keeping sessions alive on an otherwise idle cluster.

The sessions are spread over three nodes and renewed three times per TTL, as clients do. An expired
session invalidates the figure. In etcd, a session is a lease.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random
from time import perf_counter
from typing import Any, Protocol

from bench.load.wire import Connection, post
from bench.report.results import Sample
from bench.scenarios.scenario import Case, Plan, Scenario
from bench.stream_client import Reply, StreamClient
from bench.systems.nodes import HOST, System

TTL = 12
"""Seconds."""
RENEWALS = 3
"""How often within its TTL a client renews a session."""
CONNECTIONS = 200
"""Connections per node. Many are needed, because each waits while keepalives are batched."""
WINDOW = 8.0
"""Seconds of the measurement: each session is renewed twice in it."""
AT_ONCE = 16
"""Sessions that are opened together on one stream."""
REFUSED = 503
"""Status for overload, which is expected only while the sessions are being opened."""


@dataclass
class Tally:
    """Number of successful keepalives, their largest delay in seconds, and errors."""

    renewed: int = 0
    latest: float = 0.0
    errors: Counter[str] = field(default_factory=Counter)
    random: Random = field(default_factory=lambda: Random(1))


class SessionRequests(Protocol):
    """A system's requests for opening and renewing a session."""

    def open(self) -> bytes: ...
    def keep(self, opened: Any) -> bytes: ...


class RaftcoordRequests:
    def open(self) -> bytes:
        return post(HOST, "/v1/sessions", json.dumps({"ttl": TTL}).encode())

    def keep(self, opened: Any) -> bytes:
        return post(HOST, f"/v1/sessions/{opened['id']}/keepalive", b"")


class EtcdRequests:
    def open(self) -> bytes:
        return post(HOST, "/v3/lease/grant", json.dumps({"TTL": str(TTL)}).encode())

    def keep(self, opened: Any) -> bytes:
        return post(HOST, "/v3/lease/keepalive", json.dumps({"ID": opened["ID"]}).encode())


class Keeper:
    """One HTTP connection that opens sessions and renews them on schedule."""

    def __init__(self, words: SessionRequests, port: int, count: int, tally: Tally) -> None:
        self._loop = asyncio.get_running_loop()
        self._words = words
        self._port = port
        self._missing = count
        self._tally = tally
        self._due: deque[tuple[float, bytes]] = deque()
        self._connection: Connection
        self._answered: Callable[[bytes], None] = self._opened
        self.ready: asyncio.Future[None] = self._loop.create_future()

    async def begin(self) -> None:
        """Connect, and return when all sessions are open. Raises OSError."""
        _, self._connection = await self._loop.create_connection(
            lambda: Connection(self._on_response, self._on_lost), HOST, self._port
        )
        self._go_on()
        await self.ready

    async def close(self) -> None:
        self._connection.close()

    def _go_on(self) -> None:
        now = self._loop.time()
        if self._due and self._due[0][0] <= now:
            due, request = self._due[0]
            self._tally.latest = max(self._tally.latest, now - due)
            self._answered = self._renewed
            self._connection.send(request)
        elif self._missing:
            self._answered = self._opened
            self._connection.send(self._words.open())
        else:
            self._loop.call_at(self._due[0][0], self._go_on)

    def _on_response(self, status: int, body: bytes) -> None:
        if status == REFUSED and not self.ready.done():
            self._loop.call_later(self._tally.random.uniform(0.1, 0.5), self._go_on)
            return
        if status != 200:
            self._tally.errors[f"{status} {body[:160]!r}"] += 1
            if not self.ready.done():
                self.ready.set_exception(OSError(f"refused: {status} {body[:160]!r}"))
                return
        self._answered(body)
        self._go_on()

    def _opened(self, body: bytes) -> None:
        # Randomize the first renewal, because real clients are not synchronized.
        soon = self._loop.time() + self._tally.random.random() * TTL / RENEWALS
        self._due = deque(sorted([*self._due, (soon, self._words.keep(json.loads(body)))]))
        self._missing -= 1
        if not self._missing:
            self.ready.set_result(None)

    def _renewed(self, body: bytes) -> None:
        self._tally.renewed += 1
        due, request = self._due.popleft()
        self._due.append((due + TTL / RENEWALS, request))

    def _on_lost(self, reason: str) -> None:
        self._tally.errors[reason] += 1
        if not self.ready.done():
            self.ready.set_exception(OSError(reason))


class StreamKeeper:
    """One stream that renews sessions on schedule, like the Python client."""

    def __init__(self, port: int, count: int, tally: Tally) -> None:
        self._port = port
        self._count = count
        self._tally = tally
        self._client: StreamClient
        self._task: asyncio.Task[None] | None = None

    async def begin(self) -> None:
        """Connect, open all sessions, and go on renewing them. Raises OSError."""
        self._client = await StreamClient.connect(f"{HOST}:{self._port}")
        ids: list[int] = []
        while len(ids) < self._count:
            some, body = min(AT_ONCE, self._count - len(ids)), {"ttl": TTL}
            asked = [self._client.ask("POST", "/v1/sessions", body) for _ in range(some)]
            replies = await asyncio.gather(*asked)
            ids += [reply.value["id"] for reply in replies if reply.status == 200]
            refused = {reply.status: reply for reply in replies if reply.status != 200}
            if refused.keys() - {REFUSED}:
                raise OSError(f"refused: {refused}")
            if refused:
                await asyncio.sleep(self._tally.random.uniform(0.1, 0.5))
        self._task = asyncio.create_task(self._renew(ids))

    async def _renew(self, ids: list[int]) -> None:
        gap, loop = TTL / RENEWALS, asyncio.get_running_loop()
        begun = loop.time()
        due = sorted((begun + gap * self._tally.random.random(), number) for number in ids)
        while True:
            await asyncio.sleep(due[0][0] - loop.time())
            now = loop.time()
            self._tally.latest = max(self._tally.latest, now - due[0][0])
            ripe = [number for at, number in due if at <= now]
            for number in ripe:
                self._client.send(self._hear, "POST", f"/v1/sessions/{number}/keepalive")
            due = due[len(ripe) :] + [(at + gap, number) for at, number in due[: len(ripe)]]

    def _hear(self, reply: Reply) -> None:
        if reply.status == 200:
            self._tally.renewed += 1
        else:
            self._tally.errors[f"{reply.status} {reply.value.get('type')}"] += 1

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
        await self._client.close()


Make = Callable[[int, int, Tally], Keeper | StreamKeeper]
"""Factory of a keeper, given the port, the number of sessions and the tally."""


async def _keep(system: System, ports: Sequence[int], sessions: int, make: Make) -> Sample:
    tally = Tally()
    lines = min(CONNECTIONS * len(ports), sessions)
    keepers = [make(ports[at % len(ports)], (sessions + at) // lines, tally) for at in range(lines)]
    try:
        await asyncio.gather(*(keeper.begin() for keeper in keepers))
        await asyncio.sleep(TTL / RENEWALS)
        renewed, before, begun = tally.renewed, system.cpu_seconds(), perf_counter()
        await asyncio.sleep(WINDOW)
        passed, spent = perf_counter() - begun, system.cpu_seconds() - before
        renewed = tally.renewed - renewed
    finally:
        await asyncio.gather(*(keeper.close() for keeper in keepers), return_exceptions=True)
    if not renewed:
        tally.errors["no session was renewed"] += 1
    return Sample(
        100 * spent / passed,
        cpu=spent * 1e6 / renewed if renewed else None,
        errors=dict(tally.errors),
    )


def keep_alive(sessions: int, make: Make, system: System, number: int) -> Sample:
    """Measure the processor use of all nodes, in percent of one core."""
    leader, others = system.roles()
    ports = [node.port for node in (leader, *others)]
    try:
        found = asyncio.run(_keep(system, ports, sessions, make))
    except OSError as error:
        return Sample(0.0, errors={str(error): 1})
    if system.roles()[0] is not leader:
        found.errors["the leader changed during the run"] = 1
    return found


class Sessions(Scenario):
    name = "sessions"
    title = f"processor time of all nodes for renewing sessions with a timeout of {TTL} s"
    unit = "% of a core"
    more_is_better = False
    repeats = False

    def cases(self, plan: Plan) -> Iterator[Case]:
        count = plan.sessions
        plain = {
            "raftcoord": partial(keep_alive, count, partial(Keeper, RaftcoordRequests())),
            "etcd": partial(keep_alive, count, partial(Keeper, EtcdRequests())),
        }
        yield Case(f"{count:,} sessions, HTTP", plain)
        stream = {"raftcoord": partial(keep_alive, count, StreamKeeper)}
        yield Case(f"{count:,} sessions, our client's stream", stream)
