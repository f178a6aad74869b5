"""The process pool: a failing worker loses only its own task."""

import os
import signal
from types import SimpleNamespace

import pytest

from chaos.simulation.runner import pool
from chaos.simulation.runner.pool import Lost, run_each


def work(task: str) -> int:
    """Fail as the task says, or else return the worker's process id."""
    if task == "exit":
        os._exit(3)
    if task in ("SIGKILL", "SIGSTOP"):
        os.kill(os.getpid(), signal.Signals[task])
    while task == "loop":
        pass
    if task == "block":
        signal.pause()
    return os.getpid()


@pytest.mark.parametrize(
    ("task", "clue", "late"),
    [
        ("exit", "exit status 3", False),
        ("SIGKILL", "SIGKILL", False),
        ("loop", "in work", True),
        ("block", "in work", True),
    ],
)
def test_failed_worker_loses_only_its_own_task(task: str, clue: str, late: bool) -> None:
    results = dict(run_each(work, ["a", task, "b", "c"], jobs=2, cpu_limit=0.2))
    lost = results.pop(task)
    assert isinstance(lost, Lost)
    assert clue in lost.why
    assert lost.late == late
    assert all(isinstance(process, int) for process in results.values()), results
    assert len(set(results.values())) == 3, "a process ran two tasks"


def test_unresponsive_worker_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool, "GRACE", 0.0)
    ((_, lost),) = run_each(work, ["SIGSTOP"], jobs=1, cpu_limit=0.1)
    assert isinstance(lost, Lost)
    assert lost.late


def test_slow_start_does_not_count_towards_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    now, start = 0.0, pool._CONTEXT.Process.start

    def start_slowly(process) -> None:
        nonlocal now
        start(process)
        now += 3600

    monkeypatch.setattr(pool, "time", SimpleNamespace(monotonic=lambda: now))
    monkeypatch.setattr(pool._CONTEXT.Process, "start", start_slowly)
    ((_, lost),) = run_each(work, ["loop"], jobs=1, cpu_limit=0.2)
    assert "in work" in lost.why, "the worker was killed before its own timer fired"


def test_tasks_are_taken_only_when_a_worker_can_start() -> None:
    tasks = iter(["block", "a", "b"])
    ended = run_each(work, tasks, jobs=2, cpu_limit=60)
    assert next(ended)[0] == "a"
    ended.close()  # would hang if it did not kill the blocked worker
    assert list(tasks) == ["b"]
