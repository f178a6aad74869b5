"""`chaos run` from start to end, on real nodes that it starts itself."""

from __future__ import annotations

import os
import shlex
import signal
import socket
import sys
from pathlib import Path

import pytest

from chaos import history
from chaos.exit_status import INTERRUPTED, UNAVAILABLE, VALID, VIOLATION
from chaos.main import main
from chaos.nemesis.network import namespaces
from cluster.harness.waiting import wait_for
from raftcoord.local.data.layout import HOST, free_port
from raftcoord.local.processes import birth
from tests.chaos.running.runs import run, schedule, started
from tests.cluster.harness import processes_of
from tests.host_network import host_network


def children_of(pid: int) -> dict[int, str]:
    """Return the state of each child process, as in proc(5)."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    stats = {int(child): Path(f"/proc/{child}/stat").read_text() for child in children}
    return {child: stat.rpartition(")")[2].split()[0] for child, stat in stats.items()}


def test_secure_run_is_valid_and_saves_its_history_schedule_and_report(tmp_path: Path) -> None:
    faults = schedule(tmp_path, "kill-follower", "isolate-leader", "+kill-client", lasts=0.3)
    run(tmp_path, VALID, *faults, "--secure")
    assert processes_of(tmp_path) == []
    saved = history.load(tmp_path / "run" / "history.jsonl")
    recovered = [fault.role for fault in saved.faults if fault.what == "recovered"]
    assert recovered == ["follower", "isolate-leader", "kill-client"]
    assert {item.node for item in saved.operations if item.client == "final"} == set(saved.nodes)
    assert main(["judge", str(tmp_path / "run" / "history.jsonl")]) == VALID
    assert len((tmp_path / "run" / "schedule.jsonl").read_text().splitlines()) == 3
    assert (tmp_path / "run" / "report.html").stat().st_size


def test_partition_between_namespaces_stops_writes_and_leaves_no_link(tmp_path: Path) -> None:
    if reason := namespaces.unsupported_reason():
        pytest.skip(reason)
    options = "--namespaces", *schedule(tmp_path, "isolate-leader", lasts=1)
    with host_network(changes=True), started(tmp_path, *options) as screen:
        link = Path(f"/sys/class/net/chaos{screen.process.pid % 1_000_000:x}")
        wait_for(link.exists, "the link to the namespaces")
        assert screen.end() == VALID, screen.text
        wait_for(lambda: not link.exists(), "the link's removal")
    recovery = history.load(tmp_path / "run" / "history.jsonl").faults[-1]
    assert recovery.seconds > 0.3


@pytest.mark.parametrize(
    ("at_restart", "fault", "evidence"),
    [
        ('rm -r "${3%.toml}"/*; set -- "$@" --init', "kill-all", "lock.acquire("),
        ("echo damaged-journal; exit 65", "kill-follower", "damaged-journal"),
    ],
    ids=["nodes forget their data", "a node does not restart"],
)
def test_faulty_nodes_cause_a_violation(
    tmp_path: Path, at_restart: str, fault: str, evidence: str
) -> None:
    node = f'case "$*" in *--init*) ;; *) {at_restart};; esac; exec "$0" -m raftcoord "$@"'
    program = shlex.join(["sh", "-c", node, sys.executable])
    # A new cluster's elections take some revisions, which would hide the loss of a few writes.
    output = run(tmp_path, VIOLATION, *schedule(tmp_path, fault, before=3), program=program)
    assert evidence in output.partition("VIOLATION")[2]
    assert processes_of(tmp_path) == []


def test_interrupted_run_gives_a_verdict_and_leaves_no_process(tmp_path: Path) -> None:
    with started(tmp_path, *schedule(tmp_path, "pause-all", lasts=600)) as screen:
        pid = screen.process.pid
        wait_for(lambda: list(children_of(pid).values()).count("T") == 3, "paused nodes")
        children = children_of(pid)
        screen.process.send_signal(signal.SIGTERM)
        assert screen.end() == INTERRUPTED, screen.text
    assert not any(map(birth, children))
    assert (tmp_path / "run" / "report.html").exists()


def test_killed_run_leaves_no_process_even_if_it_is_paused(tmp_path: Path) -> None:
    with started(tmp_path, *schedule(tmp_path, "slow-links", "+pause-client", lasts=600)) as screen:
        pid = screen.process.pid
        wait_for(lambda: "T" in children_of(pid).values(), "a paused client")
        children = children_of(pid)
    assert len(children) == 6, "three nodes, the proxy, a client and the probe"
    wait_for(lambda: not any(map(birth, children)), "the end of all children")


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_interrupt_during_a_fork_is_not_lost(tmp_path: Path) -> None:
    pending = [signal.SIGINT]
    # Python discards exceptions in fork hooks, and so the KeyboardInterrupt.
    os.register_at_fork(after_in_parent=lambda: pending and signal.raise_signal(pending.pop()))
    words = ["run", "--data", str(tmp_path / "run"), *schedule(tmp_path, "kill-leader")]
    try:
        assert main(words) == INTERRUPTED
    finally:
        pending.clear()
    assert processes_of(tmp_path) == []


def test_port_in_use_is_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    port = free_port(3)
    with socket.create_server((HOST, port + 1)):
        words = ["run", "--data", str(tmp_path), "--kinds", "kill-all", "--port", str(port)]
        assert main(words) == UNAVAILABLE
    assert str(port + 1) in capsys.readouterr().err
