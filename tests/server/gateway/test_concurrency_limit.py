"""The concurrency limiter in front of a simulated queue in virtual time."""

from collections import deque
from collections.abc import Callable
from random import Random
from typing import NamedTuple

import pytest

from raftcoord.server.gateway.concurrency_limit import (
    LIGHT_LOAD,
    MAX_QUEUE_DELAY,
    MIN_LIMIT,
    OVERLOAD_TTL,
    TARGET_LATENCY,
    ConcurrencyLimiter,
)

MAX_LIMIT = 8_192


class Result(NamedTuple):
    """Latencies in seconds of the served requests, and the number of rejected ones."""

    times: list[float]
    refused: int

    @property
    def served(self) -> int:
        return len(self.times)

    def quantile(self, share: float) -> float:
        """Return the latency at this quantile."""
        return sorted(self.times)[int(share * (len(self.times) - 1))]


class Server:
    """Simulated server that processes requests one at a time.

    Args:
        cost: service time per request in seconds.
        delay: additional network latency in seconds.
        stalled_until: maps a time to the end of the stall in progress, or to itself.
        target_latency: see `ConcurrencyLimiter`.
    """

    def __init__(
        self,
        cost: float,
        delay: float = 0.002,
        stalled_until: Callable[[float], float] = lambda now: now,
        target_latency: float = TARGET_LATENCY,
    ) -> None:
        self.limiter = ConcurrencyLimiter(MAX_LIMIT, target_latency)
        self._cost = cost
        self._delay = delay
        self._stalled_until = stalled_until
        self._random = Random(1)
        self._now = self._free_at = 0.0
        self._begun = 0
        self._queue: deque[tuple[float, float]] = deque()
        self._times: list[float] = []

    def run(self, seconds: float, arrivals: float, *, drain: bool = True) -> Result:
        """Send `arrivals` requests per second at random times."""
        until, refused, self._times = self._now + seconds, 0, []
        while self._now < until:
            self._now += self._random.expovariate(arrivals)
            self._end(self._now)
            load = len(self._queue)
            if self.limiter.is_full(load):
                refused += 1
            else:
                self._take(load + 1)
        if drain:
            self._now = max(self._now, self._free_at + self._delay)
        self._end(self._now)
        return Result(self._times, refused)

    def serve(self, seconds: float, clients: int) -> Result:
        """Serve clients that each wait for their response, and retry a rejection at once."""
        until, refused, self._times = self._now + seconds, 0, []
        while self._now < until:
            while (load := len(self._queue)) < clients and not self.limiter.is_full(load):
                self._now += 1e-9  # the time identifies a request
                self._take(load + 1)
            refused += load < clients
            self._now = self._queue[0][0]
            self._end(self._now)
        return Result(self._times, refused)

    def _take(self, load: int) -> None:
        self._begun += 1
        if self._now >= self.limiter.sample_at:
            self.limiter.sample(self._now, load, self._begun - load, self._now)
        self._free_at = self._stalled_until(max(self._free_at, self._now)) + self._cost
        self._queue.append((self._free_at + self._delay, self._now))

    def _end(self, now: float) -> None:
        while self._queue and self._queue[0][0] <= now:
            ended, came = self._queue.popleft()
            self._times.append(ended - came)
            if came == self.limiter.sampled:
                self.limiter.end(self._begun - len(self._queue), ended)


def loaded(
    cost: float, factor: float, target_latency: float = TARGET_LATENCY
) -> tuple[Server, Result]:
    """Run a server at `factor` times its capacity; return it and the steady-state result."""
    server = Server(cost, target_latency=target_latency)
    assert server.run(2, 0.3 / cost).refused == 0
    server.run(1.5 * MAX_QUEUE_DELAY * factor / (factor - 1) + 1, factor / cost, drain=False)
    return server, server.run(3, factor / cost)


@pytest.mark.parametrize("factor", [1.2, 3, 10])
@pytest.mark.parametrize("cost", [0.0001, 0.0003, 0.002])
def test_too_many_are_refused_and_the_others_served_in_time(cost: float, factor: float) -> None:
    _, found = loaded(cost, factor)
    assert found.served > 0.95 * 3 / cost  # throughput stays at capacity
    assert found.refused > 0.7 * (factor - 1) * 3 / cost
    assert found.quantile(0.99) < 1.5 * max(TARGET_LATENCY, MIN_LIMIT * cost)


@pytest.mark.parametrize("clients", [255, 1_000])
@pytest.mark.parametrize("cost", [0.0001, 0.001])
def test_clients_that_wait_for_their_responses_are_not_rejected(cost: float, clients: int) -> None:
    server = Server(cost)
    server.run(1, 100)
    found = server.serve(10, clients)
    assert found.refused == 0
    assert found.quantile(0.5) > TARGET_LATENCY


def test_waiting_clients_are_served_again_after_overload() -> None:
    server, _ = loaded(0.001, 3)
    assert server.serve(OVERLOAD_TTL, 1_000).refused
    assert server.serve(10, 1_000).refused == 0


def test_rejections_do_not_displace_the_work() -> None:
    """3,000 clients retry at once, and each turn of the loop reads a request from all of them."""
    limiter, cost, rejection_cost = ConcurrencyLimiter(MAX_LIMIT, TARGET_LATENCY), 0.0001, 0.00005
    limiter.sample("idle", 1, 0, 0.0)
    limiter.end(1, 0.002)
    now, done = 0.002, 1
    while now < 30:
        began, admitted = now, 0
        for _ in range(3_000):
            if limiter.is_full(admitted):
                now += rejection_cost
                continue
            admitted += 1
            if now >= limiter.sample_at:
                limiter.sample("request", LIGHT_LOAD + admitted, done, now)
        now, done = now + admitted * cost, done + admitted
        limiter.end(done, now)
    assert limiter.refused
    assert admitted * cost / (now - began) > 0.1  # 0.04 at MIN_LIMIT


def test_slow_requests_are_rejected_before_they_time_out() -> None:
    server = Server(0.02)
    server.run(2, 5)
    found = server.run(20, 75)
    assert found.refused
    assert max(found.times) < 2 * MAX_QUEUE_DELAY


def test_a_lower_target_latency_serves_admitted_requests_faster() -> None:
    _, found = loaded(0.0003, 3, target_latency=0.005)
    assert found.served > 0.9 * 3 / 0.0003
    assert found.quantile(0.99) < 0.012 < MIN_LIMIT * 0.0003


def test_the_backlog_at_the_onset_of_overload_is_short() -> None:
    server = Server(0.0002)
    server.run(2, 1_500)
    found = server.run(3, 15_000)
    assert max(found.times) < 0.3  # 6 s without the limiter


def test_the_limit_recovers_after_overload() -> None:
    server, _ = loaded(0.0002, 3)
    assert server.limiter.limit < 200
    assert server.run(1, 2_500).refused == 0
    assert server.run(5, 4_500).refused == 0
    assert server.limiter.limit > 1_000


def test_a_burst_after_silence_is_taken() -> None:
    server, _ = loaded(0.0002, 3)
    server._now += 2
    burst = server.run(0.01, 20_000)
    assert burst.refused == 0
    assert burst.served > 2 * MIN_LIMIT


def test_a_brief_stall_is_not_overload() -> None:
    def stalled_until(now: float) -> float:
        """Stall for 0.3 s of every second."""
        return int(now) + 0.3 if now % 1 < 0.3 else now

    found = Server(0.00001, stalled_until=stalled_until).run(10, 3_000)
    assert found.refused == 0
    assert max(found.times) > 0.25


def test_network_latency_is_not_overload() -> None:
    server = Server(0.0001, delay=0.2)
    assert server.run(2, 20).refused == 0  # establishes the baseline
    assert server.run(5, 5_000).refused == 0


def test_load_below_the_minimum_limit_is_never_rejected() -> None:
    server = Server(0.1)
    for _ in range(20):
        assert server.run(0.5, 100).refused == 0
