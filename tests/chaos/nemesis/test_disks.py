"""Tests that real nodes handle disk faults as documented and lose no acknowledged write."""

from __future__ import annotations

import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.nemesis.disks import (
    FailedSync,
    FlippedJournal,
    FlippedRead,
    FlippedSnapshot,
    FullDisk,
    FullTmpfs,
    ReadError,
    SlowSync,
    StalledSync,
)
from chaos.nemesis.disks.corruption import newest_snapshot, synced_bytes
from chaos.nemesis.fault import CannotInject, FaultContext, NotReached
from chaos.nemesis.faulty.wrapping import PROGRAM, WrappedNodeFault
from cluster.supervision.member import last_line
from tests.chaos.nemesis.real_cluster import (
    TIMEOUT,
    real_cluster,
    status,
    targeted_fault,
    verified_load,
)
from tests.cluster.harness import CALM

HERE = (FailedSync, SlowSync, StalledSync, FullDisk, ReadError, FlippedRead, FlippedJournal)


@pytest.fixture(scope="module")
def context(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FaultContext]:
    with real_cluster(
        tmp_path_factory.mktemp("disks"), *HERE, FlippedSnapshot, settings=CALM
    ) as made:
        yield made


def code_of(context: FaultContext, node: str) -> int | None:
    """Return the node's exit code."""
    return context.nodes._processes[node].poll()


def log_of(context: FaultContext, node: str) -> str:
    return context.nodes.place(node).log.read_text()


Patch = pytest.MonkeyPatch


def test_a_failed_sync_ends_the_node_with_a_reason(
    context: FaultContext, monkeypatch: Patch
) -> None:
    fault = targeted_fault(FailedSync, context, monkeypatch, leader=True)
    with verified_load(context) as load:
        fault.start()
        assert code_of(context, fault.node) == 70
        assert "Input/output error" in last_line(context.nodes.place(fault.node).log)
        load.more()  # the other two nodes continue
        with pytest.raises(
            NotReached, match=r"exited for an unexpected reason: .*injected by the nemesis"
        ):
            fault.wait_for_exit("it was tired")
        fault.stop()


def test_a_node_with_slow_syncs_goes_on(context: FaultContext, monkeypatch: Patch) -> None:
    fault = targeted_fault(SlowSync, context, monkeypatch, leader=True)
    with verified_load(context) as load:
        fault.start()
        load.more(100)
        assert fault.control.hits > 5
        assert context.leader() == fault.node
        fault.stop()


def test_a_follower_whose_syncs_stall_acknowledges_nothing(
    context: FaultContext, monkeypatch: Patch
) -> None:
    fault = targeted_fault(StalledSync, context, monkeypatch, leader=False)
    with verified_load(context) as load:
        fault.start()
        context.wait(lambda: fault.control.hits > 0, "a sync is held up")
        leader = context.leader()
        match = status(context, leader)["peers"][fault.node]["match"]
        load.more(100)
        assert status(context, leader)["peers"][fault.node]["match"] <= match + 5
        assert status(context, leader)["commit"] > match + 50
        fault.stop()
        context.wait(
            lambda: status(context, leader)["peers"][fault.node]["lag"] < 50, "it has caught up"
        )


def test_a_leader_whose_syncs_stall_does_not_count_itself(
    context: FaultContext, monkeypatch: Patch
) -> None:
    fault = targeted_fault(StalledSync, context, monkeypatch, leader=True)
    with verified_load(context) as load:
        fault.start()
        context.wait(lambda: fault.control.hits > 0, "a sync is held up")
        load.more(100)  # committed by the other two nodes
        fault.stop()


def test_a_node_whose_syncs_stall_can_end_when_the_run_gives_up(
    context: FaultContext, monkeypatch: Patch
) -> None:
    fault = targeted_fault(StalledSync, context, monkeypatch, leader=True)
    with verified_load(context) as load:
        fault.start()
        context.wait(lambda: fault.control.hits > 0, "a sync is held up")
        load.more()
        fault.abort()
        process = context.nodes._processes[fault.node]
        context.nodes.stop(fault.node, timeout=TIMEOUT)
        assert process.returncode == 0, "it had to be killed"
        context.nodes.start(fault.node)


def test_a_leader_whose_disk_is_full_hands_over(context: FaultContext, monkeypatch: Patch) -> None:
    fault = targeted_fault(FullDisk, context, monkeypatch, leader=True)
    with verified_load(context, pad=2_000) as load:
        fault.start()
        context.wait(
            lambda: status(context, fault.node).get("full") is True, "the node reports a full disk"
        )
        context.wait(lambda: context.leader() != fault.node, "another leads")
        load.more(100)
        assert context.nodes.running(fault.node)
        fault.stop()
        context.wait(
            lambda: status(context, fault.node).get("full") is False, "the node reports free space"
        )
    assert "disk is full, handing over" in log_of(context, fault.node)


def test_a_follower_whose_disk_is_full_stops_acknowledging(
    context: FaultContext, monkeypatch: Patch
) -> None:
    fault = targeted_fault(FullDisk, context, monkeypatch, leader=False)
    with verified_load(context, pad=2_000) as load:
        fault.start()
        leader = context.leader()
        lags = lambda: status(context, leader)["peers"][fault.node]["lag"]  # noqa: E731
        context.wait(lambda: (lags() or 0) > 100, "it stays behind")
        load.more()
        assert context.nodes.running(fault.node)
        assert status(context, fault.node)["full"] is True
        fault.stop()
        context.wait(lambda: lags() < 50, "it has caught up")


@pytest.mark.parametrize(
    ("kind", "code", "words"),
    [(ReadError, 74, "cannot continue: [Errno 5]"), (FlippedRead, 65, "at byte 0: the header")],
    ids=lambda value: getattr(value, "name", None),
)
def test_a_node_does_not_start_on_what_it_cannot_read(
    context: FaultContext, monkeypatch: Patch, kind: type[WrappedNodeFault], code: int, words: str
) -> None:
    fault = targeted_fault(kind, context, monkeypatch, leader=False)
    with verified_load(context):
        fault.start()
        assert code_of(context, fault.node) == code
        assert words in last_line(context.nodes.place(fault.node).log)
        fault.stop()


@pytest.mark.parametrize("kind", [FlippedJournal, FlippedSnapshot], ids=lambda kind: kind.name)
def test_flipped_bits_are_refused_with_their_place_and_the_node_rejoins(
    context: FaultContext, monkeypatch: Patch, kind: type[FlippedJournal]
) -> None:
    fault = targeted_fault(kind, context, monkeypatch, leader=False)
    with verified_load(context, pad=2_000) as load:
        if kind is FlippedSnapshot:
            paths = [context.nodes.place(node).data / "snapshots" for node in context.nodes.ids]
            context.wait(lambda: all(any(path.glob("*.snap")) for path in paths), "snapshots")
            load.more(50)
        fault.start()
        assert code_of(context, fault.node) == 65
        said = last_line(context.nodes.place(fault.node).log)
        assert fault.detail.split()[0] in said
        assert ("snapshots/" in said) == (kind is FlippedSnapshot)
        fault.stop()
        assert status(context, fault.node)["role"] != "learner"


def test_a_fault_starts_no_node_that_another_one_killed(
    context: FaultContext, monkeypatch: Patch
) -> None:
    fault = targeted_fault(SlowSync, context, monkeypatch, leader=False)
    with verified_load(context):
        fault.start()
        context.nodes.kill(fault.node)
        fault.stop()
        assert not context.nodes.running(fault.node)
        context.nodes.start(fault.node)


@pytest.mark.parametrize("kind", [*HERE, FlippedSnapshot], ids=lambda kind: kind.name)
def test_stopping_an_unstarted_fault_does_nothing(
    context: FaultContext, kind: type[WrappedNodeFault]
) -> None:
    kind(context, 0.1).stop()
    assert all(map(context.nodes.running, context.nodes.ids))


# Only synced data may be corrupted.


def test_no_bit_is_flipped_that_a_node_may_leave_out(context: FaultContext) -> None:
    data = context.nodes.place("n1").data
    address = context.nodes.addresses["n1"]
    with urllib.request.urlopen(f"http://{address}/v1/snapshot", timeout=TIMEOUT) as backup:
        assert backup.read()  # forces a snapshot
    ends = synced_bytes(data / "journal")
    assert ends
    for file, end in ends.items():
        content = file.read_bytes()
        assert 0 < end <= len(content.rstrip(b"\0")) + 1
    assert newest_snapshot(data) is not None


def test_a_journal_without_anything_synced_is_not_damaged(tmp_path: Path) -> None:
    (tmp_path / "journal").mkdir()
    (tmp_path / "journal" / "journal-00000001.log").write_bytes(bytes(100))
    assert synced_bytes(tmp_path / "journal") == {}
    assert newest_snapshot(tmp_path) is None
    fault = FlippedJournal.__new__(FlippedJournal)
    fault.nodes = ("n1",)
    with pytest.raises(CannotInject, match="n1"):
        fault.damage(tmp_path)


def test_nodes_of_another_program_are_left_alone(monkeypatch: Patch) -> None:
    monkeypatch.setenv(PROGRAM, "python3 fake_node.py")
    assert PROGRAM in (FailedSync.unsupported_reason() or "")
    assert PROGRAM in (FullTmpfs.unsupported_reason() or "")
    monkeypatch.setenv(PROGRAM, "python3.12 -m raftcoord")
    assert FailedSync.unsupported_reason() is None
