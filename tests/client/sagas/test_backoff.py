"""All processes share the backoff of a failed step or undo, in virtual time."""

from collections.abc import Callable, Iterator
from itertools import count, pairwise
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from raftcoord.client import Client, Forbidden, Message, Saga, StepRefused, TrackedTransaction
from raftcoord.client.sagas import attempts, backoff, unfinished, worker
from raftcoord.client.work import adapters
from raftcoord.commands import COUNTED_FAILURES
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

        saga = Saga("order", timeout=50_000, ttl=50_000, **self.options)
        saga.step(fail if self.function == "step" else refuse, name="pay").undo(fail)
        return saga

    @property
    def gaps(self) -> list[float]:
        return [round(later - earlier, 1) for earlier, later in pairwise(self.times)]


class Stop(BaseException):
    """Ends `work`."""


@pytest.fixture
def cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    monkeypatch.setattr(InspectedCluster, "_level", getattr(request, "param", COUNTED_FAILURES))
    with InspectedCluster() as opened:
        yield opened


@pytest.fixture
def clock(cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch) -> Clock:
    made, wait = Clock(cluster), TrackedTransaction.wait

    def virtual_wait(saga: TrackedTransaction, seconds: float, **until: Any) -> Any:
        made.pause(seconds)
        return wait(saga, 0, **until)

    def run_job(adapter: adapters.BlockingAdapter, job: Any) -> Any:
        adapter.execute(job)
        return SimpleNamespace(done=lambda: True, cancelled=lambda: True, cancel=lambda: None)

    monkeypatch.setattr(TrackedTransaction, "wait", virtual_wait)
    stop = SimpleNamespace(wait=made.pause, is_set=lambda: False)
    monkeypatch.setattr(adapters.BlockingAdapter, "new_event", lambda _: stop)
    monkeypatch.setattr(adapters.BlockingAdapter, "spawn", run_job)
    monkeypatch.setattr(backoff, "jitter", SimpleNamespace(uniform=max))
    for module in (worker, backoff, unfinished):
        monkeypatch.setattr(module, "now", lambda: made.time)
    return made


def work_until(saga: Saga, client: Client, clock: Clock, rival: Callable[[], bool]) -> None:
    """Run `work`, and `rival` in each of its pauses, until that returns True."""

    def check() -> None:
        if rival():
            raise Stop

    clock.on_pause = check
    with pytest.raises(Stop):
        saga.work(client)


each_level = pytest.mark.parametrize(
    "cluster", [COUNTED_FAILURES - 1, COUNTED_FAILURES], indirect=True
)
each_function = pytest.mark.parametrize("function", ["step", "undo"])


@pytest.mark.parametrize("cluster", [3, COUNTED_FAILURES], indirect=True)
@pytest.mark.parametrize("moves_cluster", [True, False])
def test_run_follows_the_intervals_with_or_without_recorded_attempts(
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


@each_level
@each_function
def test_a_worker_and_new_processes_share_one_backoff(
    client: Client, clock: Clock, function: str
) -> None:
    """It has more failures than the cluster keeps attempts."""
    outage = Outage(clock, 11, function, retry_interval=2, max_retry_interval=8)
    work_until(
        outage.process(),
        client,
        clock,
        lambda: outage.process().run(client, key="42", wait=0).finished,
    )
    assert outage.gaps == [2, 4, *[8] * 9]


@each_function
def test_the_interval_keeps_growing_when_each_attempt_is_in_a_new_process(
    client: Client, clock: Clock, function: str
) -> None:
    outage = Outage(clock, 10, function, retry_interval=0.1)
    while not outage.process().run(client, key="42", wait=3).finished:
        pass
    assert outage.gaps == [round(0.1 * 2**doublings, 1) for doublings in range(10)]


@each_level
def test_a_waiting_run_rechecks_after_another_process_has_failed(
    client: Client, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rival attempts between this process's read and its lock."""
    outage, lock = Outage(clock, 2, retry_interval=3, vote_attempts=3), client.lock

    def overtaken(*names: str, **options: Any) -> Any:
        if len(outage.times) == 1:
            monkeypatch.setattr(client, "lock", lock)
            outage.process().run(client, key="42", wait=0)
        return lock(*names, **options)

    monkeypatch.setattr(client, "lock", overtaken)
    assert outage.process().run(client, key="42").decision == "commit"
    assert outage.gaps == [3, 6]


def test_repeated_calls_need_no_advance(client: Client, clock: Clock) -> None:
    outage, clock.moves_cluster = Outage(clock, 2, retry_interval=3), False
    saga = outage.process()
    while not saga.run(client, key="42", wait=0).finished:
        clock.pause(1)
    assert outage.gaps == [3, 6]


def test_work_needs_no_advance(client: Client, clock: Clock) -> None:
    outage, clock.moves_cluster = Outage(clock, 2, retry_interval=3), False
    outage.process().run(client, wait=0)
    work_until(outage.process(), client, clock, lambda: len(outage.times) == 3)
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


def test_an_unrecorded_failure_delays_its_process_until_the_next_requested_retry(
    client: Client, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = client._core.connection.request

    def without_reports(method: str, target: str, *args: Any, **options: Any) -> Any:
        return request(method, target.replace("/failures", "/unknown"), *args, **options)

    outage = Outage(clock, 3, retry_interval=10)
    saga = outage.process()
    saga.run(client, key="42", wait=0).retry()
    monkeypatch.setattr(client._core.connection, "request", without_reports)
    saga.run(client, key="42", wait=25).retry()
    saga.run(client, key="42")
    assert outage.gaps == [0, 20, 5]


def test_work_backs_off_if_the_cluster_rejects_its_votes(
    client: Client, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    outage = Outage(clock, 0)
    client.saga({"pay": None}, key="steps/order/42")
    monkeypatch.setattr(TrackedTransaction, "vote", Mock(side_effect=Forbidden("no rule")))
    work_until(outage.process(), client, clock, lambda: len(outage.times) == 4)
    assert outage.gaps == [1, 2, 4]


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

    saga = Saga("order", retry_interval=600)
    saga.step(lambda message: None, name="a").undo(undo)
    saga.step(refuse, name="b").undo(undo)
    with pytest.raises(SystemExit):
        saga.run(client, key="42")
    saga.run(client, key="42", wait=0)
    assert calls == ["b", "a", "a"]


@each_function
def test_a_process_of_an_older_version_leaves_a_new_step_to_the_others(
    client: Client, clock: Clock, function: str
) -> None:
    outage, older = Outage(clock, 2, function, retry_interval=3), Saga("order")
    older.step(print)
    saga, polls = outage.process(), count()
    run = saga.run(client, key="42", wait=0)

    def poll_rarely() -> bool:
        return next(polls) % 5 == 4 and saga.run(client, key="42", wait=0).finished

    work_until(older, client, clock, poll_rarely)
    run.wait(0)
    assert [attempt["text"] for attempt in run.attempts["pay"]] == ["OSError"] * 2


@pytest.mark.parametrize("locked", [range(0), range(1, 16), range(10, 40)])
def test_a_step_that_no_process_has_fails_once_it_has_been_unlocked_for_a_while(
    cluster: InspectedCluster, client: Client, clock: Clock, locked: range
) -> None:
    """Another process holds the lock in some seconds, as a dead one does for its `ttl`."""
    run, saga = client.saga({"removed": None}, key="steps/order/42"), Saga("order")
    saga.step(print)

    def has_failed() -> bool:
        if locked and clock.time == locked.start:
            grants.append(other.lock("steps/order/1", ttl=600).acquire())
        elif locked and clock.time == locked.stop:
            grants.pop().release()
        run.wait(0)
        return bool(run.attempts["removed"])

    grants = []
    with cluster.client() as other:
        work_until(saga, client, clock, has_failed)
    assert clock.time == locked.stop + backoff.UNKNOWN_STEP_DELAY + worker.POLL


def test_a_saga_remembers_a_bounded_number_of_runs(
    client: Client, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attempts, "MAX_LEFT", 2)
    outage, clock.moves_cluster = Outage(clock, 3), False
    saga = outage.process()
    for key in "abc":
        saga.run(client, key=key, wait=0)
    clock.pause(1)
    assert [saga.run(client, key=key, wait=0).finished for key in "cba"] == [True, True, False]
