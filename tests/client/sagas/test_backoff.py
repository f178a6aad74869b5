"""All processes share the backoff of a failed step or undo, in virtual time."""

from collections.abc import Callable
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import pytest

from raftcoord.client import Client, Message, Saga, StepRefused, TrackedTransaction
from raftcoord.client.sagas import backoff, claims, worker
from raftcoord.server.runs import schedule
from raftcoord.testing import server
from tests.client.harness import InspectedCluster


class Clock:
    """The processes' clock, which their pauses advance.

    Attributes:
        moves_cluster: cluster time follows, as in a real cluster.
        on_pause: called after each pause, as a rival process.
    """

    def __init__(self, cluster: InspectedCluster) -> None:
        self.cluster, self.time = cluster, 0.0
        self.moves_cluster = True
        self.on_pause: Callable[[], object] | None = None

    def pause(self, seconds: float) -> None:
        if not seconds:
            return
        self.time += seconds
        assert self.time < 50_000, "the saga never ends"
        if self.moves_cluster:
            self.cluster.do(lambda server: server.node.advance(round(seconds * 1000)))
        rival, self.on_pause = self.on_pause, None
        if rival is not None:
            rival()
        self.on_pause = rival


class Outage:
    """Processes of a saga whose step or undo fails a number of times.

    Attributes:
        times: of the attempts.
    """

    def __init__(self, clock: Clock, failures: int, function: str = "step", **options: Any) -> None:
        self.clock, self.failures, self.function, self.options = clock, failures, function, options
        self.times: list[float] = []

    def process(self) -> Saga:
        def fail(message: Message) -> None:
            self.times.append(self.clock.time)
            if len(self.times) <= self.failures:
                raise OSError

        def refuse(message: Message) -> None:
            raise StepRefused

        saga = Saga("order", timeout=50_000, ttl=50_000, settle=0, **self.options)
        saga.step(fail if self.function == "step" else refuse, name="pay").undo(fail)
        return saga

    @property
    def gaps(self) -> list[float]:
        return [round(later - earlier, 1) for earlier, later in pairwise(self.times)]


@pytest.fixture
def clock(cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch) -> Clock:
    made, wait = Clock(cluster), TrackedTransaction.wait

    def virtual_wait(saga: TrackedTransaction, seconds: float, **until: Any) -> Any:
        made.pause(seconds)
        return wait(saga, 0, **until)

    # A `MemoryCluster` adds real time to that of the cluster.
    real = SimpleNamespace(now=lambda: 0.0 if made.moves_cluster else made.time)
    monkeypatch.setattr(server, "clock", real)
    monkeypatch.setattr(TrackedTransaction, "wait", virtual_wait)
    monkeypatch.setattr(schedule, "SHORTEST_BACKOFF", 1.0)
    monkeypatch.setattr(backoff, "jitter", SimpleNamespace(uniform=max))
    for module in (worker, backoff):
        monkeypatch.setattr(module, "now", lambda: made.time)
    return made


@pytest.fixture
def lost_reports(client: Client, monkeypatch: pytest.MonkeyPatch) -> set[int]:
    """Return the numbers, from 1, of the reports of failures that will not reach the cluster."""
    request, lost, sent = client._core.connection.request, set[int](), []

    def losing(method: str, target: str, *args: Any, **options: Any) -> Any:
        if target.endswith("/failures"):
            sent.append(target)
            target = "/v1/unknown" if len(sent) in lost else target
        return request(method, target, *args, **options)

    monkeypatch.setattr(client._core.connection, "request", losing)
    return lost


each_function = pytest.mark.parametrize("function", ["step", "undo"])


@pytest.mark.parametrize("moves_cluster", [True, False])
def test_run_follows_the_intervals_with_or_without_cluster_time(
    client: Client, clock: Clock, moves_cluster: bool
) -> None:
    outage, clock.moves_cluster = Outage(clock, 10), moves_cluster
    assert outage.process().run(client).decision == "commit"
    assert outage.gaps == [1, 2, 4, 8, 16, 32, 64, 128, 256, 300]


@pytest.mark.parametrize(
    ("options", "gaps"),
    [
        ({"retry_interval": 100, "max_retry_interval": 250}, [100, 200, 250]),
        ({"retry_interval": 400}, [400] * 3),
        ({"max_retry_interval": 0.5}, [0.5] * 3),
    ],
)
def test_retries_follow_the_options_of_the_run(
    client: Client, clock: Clock, options: Any, gaps: list[float]
) -> None:
    outage = Outage(clock, 3, **options)
    outage.process().run(client)
    assert outage.gaps == gaps


@each_function
def test_a_waiting_process_and_new_ones_share_one_backoff(
    client: Client, clock: Clock, function: str
) -> None:
    """It has more failures than the cluster keeps attempts."""
    outage = Outage(clock, 11, function, retry_interval=2, max_retry_interval=8)
    clock.on_pause = lambda: outage.process().run(client, key="42", wait=0)
    assert outage.process().run(client, key="42").finished
    assert outage.gaps == [2, 4, *[8] * 9]


@each_function
def test_the_interval_keeps_growing_when_each_attempt_is_in_a_new_process(
    client: Client, clock: Clock, function: str
) -> None:
    outage = Outage(clock, 10, function, retry_interval=0.1)
    while not outage.process().run(client, key="42", wait=3).finished:
        pass
    assert outage.gaps == [round(0.1 * 2**doublings, 1) for doublings in range(10)]


def test_a_waiting_run_rechecks_after_another_process_has_failed(
    client: Client, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rival attempts between this process's read and its lock."""
    outage, claim = Outage(clock, 2, retry_interval=3, vote_attempts=3), claims.Holder.claim_by_id

    def overtaken(holder: claims.Holder, number: int) -> Any:
        if len(outage.times) == 1:
            monkeypatch.setattr(claims.Holder, "claim_by_id", claim)
            outage.process().run(client, key="42", wait=0)
        return claim(holder, number)

    monkeypatch.setattr(claims.Holder, "claim_by_id", overtaken)
    assert outage.process().run(client, key="42").decision == "commit"
    assert outage.gaps == [3, 6]


def test_repeated_calls_need_no_advance(client: Client, clock: Clock) -> None:
    outage, clock.moves_cluster = Outage(clock, 2, retry_interval=3), False
    saga = outage.process()
    while not saga.run(client, key="42", wait=0).finished:
        clock.pause(1)
    assert outage.gaps == [3, 6]


def test_advance_ends_a_delay(cluster: InspectedCluster, client: Client, clock: Clock) -> None:
    saga = Outage(clock, 1, retry_interval=600).process()
    assert saga.run(client, key="42", wait=0).decision is None
    cluster.advance(600)
    assert saga.run(client, key="42", wait=0).decision == "commit"


@each_function
def test_a_requested_retry_skips_one_delay(client: Client, clock: Clock, function: str) -> None:
    outage = Outage(clock, 2, function, retry_interval=100)
    clock.on_pause = lambda: len(outage.times) == 1 and client.attach(1).retry()
    assert outage.process().run(client).finished
    assert outage.gaps == [worker.RETRY_POLL, 200]


@each_function
def test_an_unreported_failure_delays_its_process_until_a_report_succeeds(
    client: Client, clock: Clock, lost_reports: set[int], function: str
) -> None:
    lost_reports.update({1, 2, 3, 5})
    outage = Outage(clock, 5, function, retry_interval=10, max_retry_interval=30)
    saga = outage.process()
    while not saga.run(client, key="42", wait=3).finished:
        pass
    assert outage.gaps == [10, 20, 30, 10, 20]


def test_a_failing_undo_does_not_delay_those_that_a_dead_process_left(
    client: Client, clock: Clock
) -> None:
    calls, errors = [], [OSError(), SystemExit()]

    def undo(message: Message) -> None:
        calls.append(message.participant)
        if errors:
            raise errors.pop(0)

    def refuse(message: Message) -> None:
        raise StepRefused

    saga = Saga("order", retry_interval=600, undo="overtake")
    saga.step(lambda message: None, name="a").undo(undo)
    saga.step(refuse, name="b").undo(undo)
    with pytest.raises(SystemExit):
        saga.run(client, key="42")
    saga.run(client, key="42", wait=0)
    assert calls == ["b", "a", "a"]


@each_function
def test_run_leaves_a_function_that_it_lacks_to_the_others(
    client: Client, clock: Clock, caplog: pytest.LogCaptureFixture, function: str
) -> None:
    outage, older = Outage(clock, 1, function), Saga("order")
    older.step(print)
    outage.process().run(client, key="42", wait=0)
    run = older.run(client, key="42", wait=60)
    assert [attempt["text"] for attempt in run.attempts["pay"]] == ["OSError"]
    assert caplog.text.count("this process has no step or hook 'pay'") == 1
    assert outage.process().run(client, key="42", wait=0).finished


def test_a_saga_remembers_a_bounded_number_of_unreported_failures(
    client: Client, clock: Clock, lost_reports: set[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backoff, "MAX_REMEMBERED", 2)
    lost_reports.update({1, 2, 3})
    saga = Outage(clock, 3).process()
    for key in "abc":
        saga.run(client, key=key, wait=0)
    assert [saga.run(client, key=key, wait=0).finished for key in "cba"] == [False, False, True]
