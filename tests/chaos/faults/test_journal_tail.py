"""A corrupted journal tail is dropped, and the member stays flagged until it has caught up."""

from __future__ import annotations

import pytest

from chaos.simulation.cluster.members import Member
from chaos.simulation.faults.corruption import JOURNAL
from chaos.simulation.faults.data_loss import may_lose
from chaos.simulation.faults.journal_tail import tail_ranges
from chaos.simulation.judges.models.log import Models
from chaos.simulation.judges.safety.applied_log import AppliedLog
from chaos.simulation.judges.safety.durability import Durability
from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.outcome import Step
from chaos.simulation.runtime.disk import SimDisk
from chaos.simulation.schedule import Nemesis
from raftcoord.consensus.storage import records, segments
from raftcoord.consensus.storage.records import Kind
from tests.chaos.faults.harness import FaultHarness


def is_cut(member: Member) -> bool:
    return member.node is not None and member.node.core.log.tail_cut


def test_tail_starts_after_the_last_sync_marker() -> None:
    sim = FaultHarness(load=40.0)
    kinds = set()
    for _ in range(40):
        sim.run(0.1)
        disk = sim.world.members["n1"].disk
        ranges = tail_ranges(disk)
        for path, begin, end in ranges:
            data = disk.content(path)
            number = segments.number_of(path.rpartition("/")[2])
            assert number is not None
            seed = records.seed("simulated", "n1", number)
            assert records.last_synced(data, begin, seed) is None
            assert data[end - 1 : end] == records.END
            if begin:
                kinds.add(data[begin])
        if ranges:
            rest = disk.content(ranges[-1][0])[ranges[-1][2] :]
            assert not any(rest)
    assert Kind.ENTRY in kinds
    assert Kind.SYNCED not in kinds
    assert tail_ranges(SimDisk()) == []


def test_new_file_is_tail_up_to_its_first_marker() -> None:
    sim = FaultHarness(load=80.0)
    disk = sim.world.members["n1"].disk
    for _ in range(4000):
        sim.run(0.002)
        ranges = tail_ranges(disk)
        if ranges and ranges[0][1] == 0:
            break
    else:
        pytest.fail("no new file was begun")
    number = segments.number_of(ranges[0][0].rpartition("/")[2])
    assert number is not None
    assert number > 1
    disk.flip(ranges[0][0], 20)
    sim.world.members["n1"].damaged = True
    sim.world.kill("n1")
    sim.world.start("n1")
    sim.run(0.01)
    assert is_cut(sim.world.members["n1"])


def is_damaged(member: Member) -> bool:
    return member.damaged


def corrupt_tail(sim: FaultHarness, fault: str) -> tuple[str, int]:
    """Inject the fault until a tail is corrupted. Return the victim and the prior applied index."""
    applied = 0
    for seed in range(20):
        sim.try_inject(fault, seed)
        end = sim.world.loop.time() + 2.5
        while sim.world.loop.time() < end:
            found = [detail for _, detail in sim.reports if ", bit " in detail]
            if found:
                return found[0].split(",")[0], applied
            nodes = [member.node for member in sim.world.members.values()]
            applied = max(node.applied for node in nodes if node is not None)
            sim.run(0.01)
    pytest.fail("nothing was flipped")


@pytest.mark.parametrize("fault", ["flip_tail", "flip_needed_tail"])
def test_member_stays_flagged_until_its_tail_is_restored(fault: str) -> None:
    sim = FaultHarness(load=60.0, seed=2)
    name, _ = corrupt_tail(sim, fault)
    member = sim.world.members[name]
    assert is_damaged(member)
    others = [other for other in sim.world.members if other != name]
    seen, end = False, sim.world.loop.time() + 15
    while is_damaged(member) and sim.world.loop.time() < end:
        sim.run(0.001)  # the leader can resend the tail within a few milliseconds
        if is_cut(member):
            seen = True
            assert not any(may_lose(sim.world, other) for other in others)
    assert seen
    assert not is_damaged(member)
    assert not is_cut(member)
    sim.settle()


@pytest.mark.slow
def test_remaining_majority_lacks_acknowledged_entries() -> None:
    lacking = 0
    for seed in range(6):
        sim = FaultHarness(load=60.0, seed=seed + 1)
        leader = sim.world.leader()
        assert leader is not None
        name, applied = corrupt_tail(sim, "flip_needed_tail")
        sim.run(0.3)
        rest = [member for other, member in sim.world.members.items() if other != leader]
        ends = [m.node.core.last().index for m in rest if m.node is not None]
        assert name != leader
        lacking += len(ends) == 2 and max(ends) < applied
        sim.settle()
    assert lacking >= 2, "the remaining members had all acknowledged entries"


def journal(member: Member) -> bytes:
    files = [file for file in member.disk.list(JOURNAL) if file.endswith(".log")]
    return b"".join(member.disk.content(f"{JOURNAL}/{file}") for file in files)


@pytest.mark.parametrize("fault", ["flip_entry", "flip_vote", "flip_journal"])
def test_bit_flip_is_reported_before_it_happens(fault: str) -> None:
    sim = FaultHarness(load=40.0)
    members = sim.world.members
    whole = {name: journal(member) for name, member in members.items()}
    reports = dict[str, bytes]()

    def report(name: str, detail: str) -> None:
        if ", bit " in detail:
            victim = detail.split(",", maxsplit=1)[0]
            reports[victim] = journal(members[victim])

    Nemesis(sim.world, [Step(0.0, fault, seed) for seed in range(9)], report)
    sim.run(0.0)
    assert reports
    assert all(before == whole[victim] for victim, before in reports.items())
    assert all(before != journal(members[victim]) for victim, before in reports.items())


def test_journals_are_read_before_a_bit_flip(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = list[bool]()
    disks = Durability(Logs(AppliedLog(Models())))
    monkeypatch.setattr(disks, "_refresh", lambda: calls.append(True))
    disks.fault(1.0, "flip_entry", "n1, bit 2 of byte 3 of data/journal/journal-00000001.log")
    assert calls
