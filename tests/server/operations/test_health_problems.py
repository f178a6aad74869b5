"""Health problems as records with a code."""

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from raftcoord.commands import SetBudget
from raftcoord.consensus.raft.retention import DiskUse
from raftcoord.consensus.settings import MemberAddress
from raftcoord.consensus.status import PeerStatus
from raftcoord.machine.machine import Machine
from raftcoord.machine.store.alarms import Alarm
from raftcoord.machine.transactions.remembered import RememberedKeys
from raftcoord.server.connections.admission import Admission
from raftcoord.server.flow.standbys import Standbys
from raftcoord.server.operations.health import processor
from raftcoord.server.operations.health.checks import disk_warnings, problems
from raftcoord.server.operations.health.processor import ProcessorMonitor, Usage
from raftcoord.server.operations.health.shares import FullShare
from raftcoord.server.operations.health_problems import TEMPLATES, HealthProblem
from raftcoord.server.operations.leader.disk_monitor import DiskMonitor
from tests.server.controlled import ControlledNode
from tests.server.handling.closed_helpers import every_access_warning
from tests.server.handling.credential_lifetimes_helpers import every_credential_problem
from tests.server.harness import in_loop, served
from tests.server.operations.health_helpers import configure, every_state_problem, metric
from tests.server.operations.helpers import every_certificate_problem, every_memory_problem
from tests.server.operations.members_helpers import member, status
from tests.server.operations.memory_limit_helpers import checked
from tests.server.operations.slow_disks_helpers import sampled, with_syncs
from tests.server.operations.stuck_sagas import apply


@in_loop
async def test_a_problem_has_a_record_and_a_gauge_with_its_code() -> None:
    known = status(peers={"n2": member(lag=2_000), "n3": member(lag=3_000)})
    async with served() as server:
        configure(server, status=lambda: known)
        view = (await server.get("/v1/cluster")).json()
        assert view["problem_records"][0] == {
            "code": "member-lags",
            "subject": {"member": "n2"},
            "figures": {"count": 2_000},
            "text": view["problems"][0],
        }
        assert [record["code"] for record in view["warning_records"]] == ["no-budget"]
        assert await metric(server, "problems_by_code", code="member-lags") == 2
        assert await metric(server, "problems_by_code", code="disk-full") == 0


def test_a_check_can_report_each_declared_problem(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A check that omits a value of its template would fail just when it is needed."""
    reported, create = set(), HealthProblem.__init__

    def note(problem: HealthProblem, code: str, **values: Any) -> None:
        create(problem, code, **values)
        reported.add(code)

    monkeypatch.setattr(HealthProblem, "__init__", note)
    every_problem()
    every_disk_problem()
    every_damage_problem()
    problems(status(foreign=("n3",), too_old=("n2",)), [])
    every_certificate_problem(tmp_path)
    monkeypatch.setattr(RememberedKeys, "reach", lambda _: 0)
    for every in (
        every_state_problem,
        every_memory_problem,
        every_process_problem,
        every_credential_problem,
        every_access_warning,
    ):
        asyncio.run(every())
    assert reported == TEMPLATES.keys()


def test_damage_is_named_instead_of_an_election() -> None:
    found = [(problem.code, problem.subject) for problem in every_damage_problem()]
    assert found == [
        ("file-damaged", {"node": "n1", "file": "second"}),
        ("last-record-damaged", {"member": "n1"}),
        ("began-empty", {"member": "n2"}),
        ("file-replaced", {"node": "n1", "file": "first"}),
    ]


def test_node_without_its_files_is_not_reported_as_hanging() -> None:
    found = problems(status(damaged=("file",), disk_hangs=True), [])
    assert [problem.code for problem in found] == ["file-damaged"]


def every_damage_problem() -> list[HealthProblem]:
    """Return each problem and warning about damaged files."""
    known = status(
        leader=None,
        own=member(tail_cut=True),
        peers={"n2": member(began_late=True)},
        damaged=("second",),
        last_replaced="first",
        counters={"damaged_files": 2},
    )
    return problems(known, []) + disk_warnings(known)


def every_disk_problem() -> list[HealthProblem]:
    """Return each problem about a node's disk, and about members that are behind."""
    peers = {cause: member(behind=cause) for cause in ("slow", "memory", "disk")}
    low = status(disk=DiskUse(0, 1, 1), peers=peers)
    slow = with_syncs(3, 3, 3, leader=None)
    found = problems(slow, []) + sampled(DiskMonitor(lambda: slow)).problems()
    return found + problems(low, []) + problems(status(disk_hangs=True), [])


def starved() -> ProcessorMonitor:
    usages = (Usage(elapsed=n, running=n, waiting=0) for n in range(processor.SAMPLES))
    monitor = ProcessorMonitor("n1", usages.__next__)
    for _ in range(processor.SAMPLES):
        monitor.sample()
    return monitor


async def every_process_problem() -> list[HealthProblem]:
    """Return each problem about a node's logs and limits."""
    async with served() as server:
        memory = checked(server, limit=512, budget=1_024, used=500)
        found = memory.problems() + memory.warnings() + Admission(0, "n1", Standbys()).problems()
        apply(server, SetBudget({"history": 1 << 30}))
        found += memory.warnings()
    found += starved().warnings()
    found.append(FullShare("shop", "limits.max_lock_waiters").describe("n1"))
    return found + [
        HealthProblem(f"{name}-{state}", node="n1", error="Broken pipe")
        for name in ("log", "audit-log")
        for state in ("blocked", "fails")
    ]


def every_problem() -> list[HealthProblem]:
    """Return at least one problem of each kind about the nodes."""
    well = ControlledNode(Machine()).status()
    peers = {
        "n2": PeerStatus(False, True, "a:1", "a:2", lag=5_000, full=True, level=well.known - 1),
        "n3": PeerStatus(True, True, "a:3", "a:4", answers=False),
    }
    configured = {"n2": MemberAddress("b:1", "a:2")}
    ill = replace(well, leader="n2", peers=peers, level=well.known - 1, configured=configured)
    cut_off = replace(ill, leader=None, own=None)
    electing = replace(well, leader=None, peers={})
    states = (ill, replace(ill, ready=False), electing, cut_off)
    bug = Alarm(7, "lock.acquire", "KeyError")
    return [problem for state in states for problem in problems(state, [bug])]
