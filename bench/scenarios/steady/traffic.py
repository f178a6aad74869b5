"""Open-loop traffic of the mix over HTTP, spread over all nodes as a load balancer would.

Requests arrive at fixed rates, whether or not earlier ones have completed. The time that a request
waits for a connection counts as latency.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from itertools import count
from typing import NamedTuple
from urllib.parse import quote
from uuid import uuid4

from bench.load.wire import Connection, post
from bench.scenarios.steady import mix
from bench.systems.nodes import HOST
from raftcoord.commands import bounds

CONNECTIONS: dict[mix.Kind, int] = {"keys": 96, "slots": 3, "sagas": 12}
"""Size of each kind's pool. It bounds the burst after a pause, as the pool of a service does."""
STEP = 0.005
"""Seconds between checks for new arrivals."""
OVERDUE = 10.0
"""Seconds after which a request that has no connection yet counts as an error."""


class _Request(NamedTuple):
    """A request that arrived at event-loop time `arrived`."""

    kind: mix.Kind
    number: int
    arrived: float


class _Caller:
    """One connection of a pool, with its current request."""

    def __init__(self, traffic: Traffic, pool: _Pool) -> None:
        self._pool = pool
        self._traffic = traffic
        self._request = _Request("keys", 0, 0.0)
        self._is_acquiring = False
        self._lane = f"{bounds.LANE_PREFIX}{secrets.token_hex(12)}:"
        self._lane_numbers = count(1)
        self.connection = Connection(self._on_response, traffic.fail)

    def send(self, request: _Request) -> None:
        self._request, (kind, number, _) = request, request
        self._is_acquiring = kind == "keys"
        if kind == "keys":
            self._send_to_lock("acquire", {"ttl": mix.LOCK_TTL})
        elif kind == "slots":
            self._post(f"/v1/once/{mix.SLOT_NAME}/{mix.slot(number)}", {"owner": mix.OWNER})
        else:
            saga = {
                "participants": list(self._traffic.urls),
                "callbacks": self._traffic.urls,
                "ask": "in_order",
                "timeout": 60,
                "key": mix.saga_key(number),
                "meta": mix.saga_meta(number),
            }
            # The Python client begins a saga with such a key.
            self._post("/v1/transactions", saga, f"{self._lane}{next(self._lane_numbers)}")

    def _send_to_lock(self, action: str, body: dict[str, object]) -> None:
        name = quote(mix.lock_name(self._request.number), safe="")
        self._post(f"/v1/locks/{name}/{action}", {"owner": mix.OWNER, **body}, str(uuid4()))

    def _post(self, path: str, body: object, key: str | None = None) -> None:
        request = post(HOST, path, json.dumps(body).encode())
        if key is not None:
            request = request.replace(b"\r\n", f"\r\nIdempotency-Key: {key}\r\n".encode(), 1)
        self.connection.send(request)

    def _on_response(self, status: int, body: bytes) -> None:
        traffic, request = self._traffic, self._request
        if status >= 300:
            traffic.fail(f"{request.kind}: {status} {json.loads(body)['detail']}")
        else:
            traffic.done[request.kind] += 1
            traffic.longest = max(traffic.longest, traffic.now() - request.arrived)
            if self._is_acquiring:
                self._is_acquiring, self._request = False, request._replace(arrived=traffic.now())
                self._send_to_lock("release", {"token": json.loads(body)["token"]})
                return
        self._pool.idle.append(self)
        self._pool.dispatch()


class _Pool:
    """The connections of one kind of request, and the requests that wait for one."""

    def __init__(self, traffic: Traffic, size: int) -> None:
        self.callers = [_Caller(traffic, self) for _ in range(size)]
        self.idle = deque(self.callers)
        self.waiting: deque[_Request] = deque()

    def dispatch(self) -> None:
        """Send waiting requests on the idle connections."""
        while self.waiting and self.idle:
            self.idle.popleft().send(self.waiting.popleft())


class Traffic:
    """Generator of the mix.

    Args:
        urls: saga step → URL of its participant.
        kinds: the parts of the mix to send.
        scale: factor for the rates.

    Attributes:
        done: successful requests of each kind in the latest `run`.
        longest: seconds that the slowest of them took.
        errors: count for each reason in the latest `run`.
    """

    def __init__(self, urls: Mapping[str, str], kinds: Sequence[mix.Kind], scale: float) -> None:
        self.urls = dict(urls)
        self.now: Callable[[], float] = asyncio.get_running_loop().time
        self.done: Counter[str] = Counter()
        self.errors: Counter[str] = Counter()
        self.longest = 0.0
        self._scale = scale
        self._numbers = count()
        self._pools = {kind: _Pool(self, CONNECTIONS[kind]) for kind in kinds}
        self._callers = [caller for pool in self._pools.values() for caller in pool.callers]

    async def connect(self, ports: Sequence[int]) -> None:
        """Open the connections, evenly over the nodes. Raises OSError."""
        loop = asyncio.get_running_loop()
        for at, caller in enumerate(self._callers):
            protocol = iter([caller.connection]).__next__
            await loop.create_connection(protocol, HOST, ports[at % len(ports)])

    async def run(self, seconds: float) -> None:
        """Send requests for some time. Open requests carry over to the next call."""
        self.done, self.errors, self.longest = Counter(), Counter(), 0.0
        began, elapsed = self.now(), 0.0
        sent: Counter[str] = Counter()
        while elapsed < seconds:
            await asyncio.sleep(STEP)
            elapsed = min(self.now() - began, seconds)
            for kind, pool in self._pools.items():
                rate = mix.RATES[kind] * self._scale / (2 if kind == "keys" else 1)
                while sent[kind] < int(rate * elapsed):
                    sent[kind] += 1
                    arrived = began + sent[kind] / rate
                    pool.waiting.append(_Request(kind, next(self._numbers), arrived))
                while pool.waiting and self.now() - pool.waiting[0].arrived > OVERDUE:
                    self.fail(f"{pool.waiting.popleft().kind}: the cluster has fallen behind")
                pool.dispatch()

    def fail(self, reason: str) -> None:
        """Count an error."""
        self.errors[reason] += 1

    def close(self) -> None:
        """Close all connections."""
        for caller in self._callers:
            caller.connection.close()
