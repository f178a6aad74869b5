"""Disk faults, data corruption and data loss."""

import pytest

from chaos.simulation.faults.corruption import JOURNAL, record_ranges
from chaos.simulation.faults.data_loss import may_leave, may_lose
from chaos.simulation.runtime.disk import SimDisk
from raftcoord.consensus.storage import records, segments
from raftcoord.consensus.storage.records import Kind
from tests.chaos.faults.harness import FaultHarness


def test_slow_and_stalled() -> None:
    sim = FaultHarness()
    name = sim.inject("slow_disk").split(",")[0]
    env = sim.world.members[name].env
    assert env is not None
    assert env.sync[1] > sim.world.sync[1]
    sim.end()
    assert env.sync == sim.world.sync
    name = sim.inject("stalled_disk").split()[0]
    env = sim.world.members[name].env
    done = []
    env.run(lambda: None, lambda *_: done.append(sim.world.loop.time()))
    began = sim.world.loop.time()
    seconds = float(sim.reports[-1][1].split()[2])
    sim.run(seconds + 0.1)
    assert done[0] - began > seconds - 0.01


def test_full_disk_recovers() -> None:
    sim = FaultHarness(load=40.0)
    name = next(
        detail.split()[0]
        for seed in range(20)
        if (detail := sim.inject("full_disk", seed)).endswith(" 0 bytes left") or sim.end()
    )
    disk = sim.world.members[name].disk
    with pytest.raises(OSError, match="space"):
        disk.open("more", create=True).allocate(1)
    sim.run(7)
    assert disk.capacity is None
    sim.settle()


def test_most_disks_are_full_and_nothing_is_committed() -> None:
    sim = FaultHarness(load=40.0)
    names = sim.inject("full_disk_of_majority").split(" for ")[0].split()
    disks = [sim.world.members[name].disk for name in names]
    assert len(disks) == 2
    assert all(disk.capacity == disk.used() for disk in disks)
    sim.run(6)
    assert all(disk.capacity is None for disk in disks)
    sim.settle()


def test_failed_sync_ends_the_process_and_it_comes_back() -> None:
    sim = FaultHarness(load=40.0)
    name = sim.inject("failed_sync", seed=1)
    sim.run(0.5)
    assert len(sim.seen.why) == 1
    assert "Input/output error" in sim.seen.why[0]
    sim.run(3)
    assert name in sim.world.alive()


def test_reads_that_fail_at_the_start() -> None:
    sim = FaultHarness()
    for seed in range(10):
        sim.inject("failing_reads", seed)
        sim.run(2.5)
        sim.end()
    assert any("Input/output error" in why for why in sim.seen.why)
    sim.settle()


def test_record_ranges() -> None:
    sim = FaultHarness()
    disk = sim.world.members["n1"].disk
    votes = record_ranges(disk, Kind.VOTE)
    entries = record_ranges(disk, Kind.ENTRY)
    assert votes
    assert len(entries) > 10
    for path, begin, end in (*votes, *entries):
        assert disk.content(path)[end - 1 : end] == records.END
        assert disk.content(path)[begin] in (Kind.VOTE, Kind.ENTRY)
    heads = record_ranges(disk, Kind.HEADER)
    assert heads[0][1] == 0
    assert disk.content(heads[0][0]).startswith(b"RCjrnl")
    assert record_ranges(SimDisk(), Kind.ENTRY) == []


@pytest.mark.parametrize("fault", ["flip_vote", "flip_entry", "flip_snapshot"])
def test_damage_is_refused_and_the_member_rejoins(fault: str) -> None:
    refused = 0
    for seed in range(12):
        sim = FaultHarness(load=40.0, warmup=3.0)
        if fault == "flip_snapshot":
            sim.inject("snapshot", seed)
            sim.run(0.5)
        report = sim.inject(fault, seed)
        name = report.split(",")[0]
        member = sim.world.members[name]
        assert member.damaged
        node = member.node
        before = None if node is None else node.incarnation
        path = report.split(" of ")[2].split(",")[0]
        sim.run(8)
        why = [text for text in sim.seen.why if text.startswith(path)]
        if why:
            assert " at byte " in why[0]
            assert member.node is not None
            assert member.node.incarnation != before
            assert member.node.core.is_voter()
            refused += 1
        assert not member.damaged
        sim.settle()
        if refused:
            return
    pytest.fail("no damage was found")


def test_flip_changes_one_bit_of_one_file_of_one_member() -> None:
    sim = FaultHarness()

    def journals() -> dict[str, bytes]:
        disks = {name: member.disk for name, member in sim.world.members.items()}
        return {
            f"{name}/{file}": disk.content(f"{JOURNAL}/{file}")
            for name, disk in disks.items()
            for file in disk.list(JOURNAL)
            if segments.number_of(file) is not None
        }

    before = journals()
    report = sim.inject("flip_entry")
    after = journals()
    changed = [file for file in before if before[file] != after[file]]
    assert changed == [
        f"{report.split(',')[0]}/{report.split(' of ')[2].split(',')[0].split('/')[-1]}"
    ]
    pairs = zip(before[changed[0]], after[changed[0]], strict=True)
    assert sum((a ^ b).bit_count() for a, b in pairs) == 1


def test_never_more_than_a_minority_is_lost() -> None:
    sim = FaultHarness()
    assert all(may_lose(sim.world, name) for name in sim.world.members)
    sim.world.wipe("n1")
    assert not may_lose(sim.world, "n2")
    assert may_lose(sim.world, "n1")
    for fault in ("wipe", "flip_vote", "flip_entry", "flip_journal"):
        for seed in range(10):
            if sim.try_inject(fault, seed):
                assert sim.reports[-1][1].startswith("n1")
            assert not sim.world.members["n2"].damaged
    sim.world.start_again("n1")
    sim.run(2)
    assert all(may_lose(sim.world, name) for name in sim.world.members)


def test_learner_counts_towards_the_cluster_size() -> None:
    sim = FaultHarness("five")
    sim.world.wipe("n1")
    assert may_lose(sim.world, "n2")
    assert may_lose(sim.world, "n6")
    sim.world.add("n6")
    assert not may_lose(sim.world, "n2")
    assert not may_lose(sim.world, "n3")
    sim.run(0.1)


def test_five_members_may_lose_two_and_three_may_not_shrink() -> None:
    sim = FaultHarness("five")
    assert may_leave(sim.world, "n5")
    sim.world.wipe("n1")
    assert may_lose(sim.world, "n2")
    assert may_leave(sim.world, "n2")
    sim.world.wipe("n2")
    assert not may_lose(sim.world, "n3")
    assert not may_leave(sim.world, "n3")
    three = FaultHarness()
    assert not may_leave(three.world, "n1")


def test_wiped_member_returns_as_a_new_incarnation() -> None:
    sim = FaultHarness()
    name = sim.inject("wipe")
    sim.run(3)
    node = sim.world.members[name].node
    assert node is not None
    assert node.incarnation > 0
    assert node.core.is_voter()
