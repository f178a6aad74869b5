"""Cost of passing a lock to the next waiter, by queue length.

Callers wait for one lock through three nodes over `/v1/stream`, and release it at once. Neither the
time between holders nor the processor time should grow with the queue.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from functools import partial
from time import perf_counter

from bench.errors import BenchError
from bench.report.results import Sample
from bench.scenarios.scenario import Case, Plan, Scenario
from bench.stream_client import Reply, StreamClient
from bench.systems.nodes import HOST, System

WAITING = (10, 1_000, 9_000)
FEWEST = 500
"""Minimum number of grants per figure. A short queue is refilled until it is reached."""
ON_ONE = 1_000
"""Waiting requests per connection. The limit is 1,024."""
TOGETHER = 100
"""Requests to send before waiting for them to appear in the queue."""
PAUSE = 0.05
"""Seconds before retrying a request that was rejected as overloaded."""
LONG = 600


class Queue:
    """Callers that each acquire the same lock once."""

    def __init__(self, clients: Sequence[StreamClient], waiting: int) -> None:
        self._clients = clients
        self._waiting = waiting
        self._done = asyncio.get_running_loop().create_future()
        self._served = 0

    async def fill(self) -> None:
        """Queue all callers behind a first holder."""
        first = self._clients[0]
        self._first = await first.ask(
            "POST", "/v1/locks/queue/acquire", {"owner": "first", "ttl": LONG}
        )
        for number in range(self._waiting):
            self._wait(self._clients[number // ON_ONE], f"w{number}")
            if number % TOGETHER == TOGETHER - 1:
                await self._stand(number + 1)
        await self._stand(self._waiting)

    async def _stand(self, waiting: int) -> None:
        """Wait until the queue has this length. Raise BenchError if a request fails."""
        found = 0
        while found < waiting:
            reply = await self._clients[0].ask("GET", "/v1/locks/queue")
            found = reply.value["queue"] if reply.status == 200 else 0
            if self._done.done():
                await self._done

    async def serve(self) -> None:
        """Release the lock and wait until all callers have had it."""
        self._release(self._clients[0], "first", self._first)
        await self._done

    def _wait(self, client: StreamClient, owner: str) -> None:
        body = {"owner": owner, "ttl": LONG, "wait": LONG}
        client.send(
            lambda reply: self._held(client, owner, reply), "POST", "/v1/locks/queue/acquire", body
        )

    def _held(self, client: StreamClient, owner: str, reply: Reply) -> None:
        if reply.status == 503 and reply.value.get("type") == "overloaded":
            asyncio.get_running_loop().call_later(PAUSE, self._wait, client, owner)
            return
        self._served += 1
        self._release(client, owner, reply)

    def _release(self, client: StreamClient, owner: str, reply: Reply) -> None:
        if reply.status != 200:
            if not self._done.done():
                self._done.set_exception(BenchError(f"refused: {reply.status} {reply.value}"))
            return
        body = {"owner": owner, "token": reply.value["token"]}
        client.send(self._released, "POST", "/v1/locks/queue/release", body)

    def _released(self, reply: Reply) -> None:
        if self._served == self._waiting and not self._done.done():
            self._done.set_result(None)


async def _serve(system: System, waiting: int) -> Sample:
    leader, others = system.roles()
    ports = [node.port for node in (leader, *others)]
    count = -(-max(waiting, 3) // ON_ONE) + 2
    addresses = [f"{HOST}:{ports[number % len(ports)]}" for number in range(count)]
    clients = [await StreamClient.connect(address) for address in addresses]
    between, cpu, rounds = 0.0, 0.0, -(-FEWEST // waiting)
    try:
        for _ in range(rounds):
            queue = Queue(clients, waiting)
            await queue.fill()
            begun, before = perf_counter(), system.cpu_seconds()
            await queue.serve()
            between += perf_counter() - begun
            cpu += system.cpu_seconds() - before
    finally:
        for client in clients:
            await client.close()
    return Sample(between / rounds / waiting * 1000, cpu=cpu / rounds / waiting * 1e6)


def hand_on(waiting: int, system: System, number: int) -> Sample:
    """Measure the mean milliseconds from one holder to the next."""
    return asyncio.run(_serve(system, waiting))


class Queues(Scenario):
    name = "queues"
    title = "a lock passed from one holder to the next waiter, over the client's stream"
    unit = "ms"
    more_is_better = False
    repeats = False

    def cases(self, plan: Plan) -> Iterator[Case]:
        for waiting in WAITING:
            yield Case(f"{waiting:,} wait", {"raftcoord": partial(hand_on, waiting)})
