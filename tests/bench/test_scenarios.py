"""Every scenario yields figures from real systems, in one case for each kind of request."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from bench.errors import BenchError
from bench.load.jobs import EMPTY_WINDOW
from bench.main import main
from bench.report.results import OURS, Sample, write
from bench.runner import describe_run, measure
from bench.scenarios import ALL, Case, Plan, Selected, queues, rings, sessions, volume
from bench.scenarios.keys import OPERATIONS
from bench.scenarios.loads import LEADER_CHANGED, UNCONFIRMED
from bench.systems import KINDS, System

PLAN = Plan(seconds=0.2, repeat=1, minutes=600, locks=500, sessions=30, watchers=3, keys=2_000)
CASES = {
    "production": {"leader, 1", "keyed, leader, 64"},
    "locks": {"follower, 16"},
    "clients": {"64", "64 threads", UNCONFIRMED},
    "transactions": {"leader, 1"},
    "reads": {"linearizable, leader", "stale, follower"},
    "keys": {
        f"{verb}, leader, {protocol} : {protocol}"
        for verb in ("put", "get")
        for protocol in ("JSON", "gRPC")
    },
    "connections": {"all nodes, 63"},
    "slow_disks": {"0.05 s per sync"},
    "crowds": {"3 members, 3 readers, handoff"},
    "many_keys": {f"{operation}, 200 keys" for operation in OPERATIONS},
}
"""The cases to run. A scenario that is not listed runs all of its cases."""
SCENARIOS = {
    OURS: ALL.keys() - {"overload"},  # see test_overload.py
    "etcd": {
        *("production", "contended", "reads", "keys", "latency", "watchers", "sessions"),
        *("failover", "restart", "download", "backup"),
    },
    "redis": {"clients", "contended"},
    "zookeeper": {"clients", "contended"},
}
ATTEMPTS = 4


class Patient(Selected):
    """A scenario that takes one sample per case.

    On a busy machine, a window may pass without a response, or the leader may change. Only then is
    the sample taken again, with a longer window.
    """

    def cases(self, plan: Plan) -> Iterator[Case]:
        for case in {case.label: case for case in super().cases(plan)}.values():
            measures = dict.fromkeys(case.measures, partial(self._sample, case.label, plan))
            yield replace(case, measures=measures, times=1)

    def _sample(self, label: str, plan: Plan, system: System, _number: int) -> Sample:
        for attempt in range(ATTEMPTS):
            cases = super().cases(replace(plan, seconds=plan.seconds * 3**attempt))
            case = next(case for case in cases if case.label == label)
            try:
                sample = case.measures[system.name](system, attempt)
            except BenchError as error:
                if EMPTY_WINDOW not in str(error):
                    raise
                sample = Sample(0, errors={EMPTY_WINDOW: 1})
            is_empty = sample.errors.keys() == {EMPTY_WINDOW} or not (sample.value or sample.errors)
            if not is_empty and LEADER_CHANGED not in sample.errors:
                break
        return sample


@pytest.fixture(autouse=True)
def _small_sizes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queues, "WAITING", (queues.TOGETHER + 1,))
    monkeypatch.setattr(queues, "FEWEST", 2 * queues.TOGETHER)
    monkeypatch.setattr(rings, "TIMES", 2)
    monkeypatch.setattr(sessions, "RENEWALS", 2 * sessions.TTL)
    monkeypatch.setattr(sessions, "WINDOW", 2.0)
    monkeypatch.setattr(volume, "WINDOWS", 1)


@pytest.mark.slow
@pytest.mark.parametrize("system", SCENARIOS)
def test_scenarios_measure_a_real_system(system: str, tmp_path: Path) -> None:
    if missing := KINDS[system].missing():
        pytest.skip(missing)
    scenarios = [Patient(ALL[name], CASES.get(name)) for name in ALL if name in SCENARIOS[system]]
    found = describe_run(scenarios, tmp_path)
    measure(found, PLAN, scenarios, [system], tmp_path, print, with_stages=system == OURS)
    write(found, tmp_path / "last.json")
    assert found.errors == {}
    assert {figure.scenario for figure in found.figures} == SCENARIOS[system]
    # So few locks may fit into memory that the nodes already have.
    assert [one for one in found.figures if one.value <= 0 and one.scenario != "memory"] == []
    if system == OURS:
        assert {name: set(dict(found.cases(name))) for name in CASES} == CASES
        assert 0 < found.stages["a follower"]["process"] < found.stages["the leader"]["process"]
    assert main([str(tmp_path / "last.json"), "--plots", str(tmp_path / "plots")]) == 0
