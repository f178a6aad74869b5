"""Every fault has its effect on real nodes, which then recover and lose no acknowledged write."""

from __future__ import annotations

import contextlib
import os
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from urllib.request import urlopen

import pytest

from chaos.nemesis.fault import Fault, FaultContext, NotReached
from chaos.nemesis.faulty.control import Control
from chaos.nemesis.faulty.node import FaultyDisk, FaultyEnvironment, skew_wall_clock
from chaos.nemesis.registry import ALL, FAULTS, parse_kinds
from chaos.running.client_process import Plan
from cluster.harness.child import Child
from cluster.harness.waiting import PATIENCE
from tests.chaos.nemesis.harness import prepared
from tests.cluster.load import Load, ask, judged

SUPPORTED = parse_kinds(ALL, FAULTS)


@pytest.fixture(scope="module")
def context(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FaultContext]:
    with prepared(tmp_path_factory.mktemp("faults"), SUPPORTED) as context:
        nodes = context.nodes
        nodes.start_all()
        context.clients.start("c1", Plan(1, nodes.addresses, ("locks",), 1.0, "", nodes.connect))
        nodes.wait_until_ready()
        for node in nodes.ids:  # a backup makes the node write a snapshot, which a fault can damage
            with urlopen(f"{nodes.place(node).url}/v1/snapshot", timeout=PATIENCE) as backup:
                backup.read()
        yield context


@contextlib.contextmanager
def checked_load(context: FaultContext, *, large: bool = False) -> Iterator[Load]:
    """Run a load, and check in the end that every node has every acknowledged grant.

    Args:
        large: write enough data to need new journal files and snapshots soon.
    """
    load = Load(context.nodes, callers=3, meta="x" * 2_000 * large, pause=0.02 if large else 0.05)
    try:
        load.more(3)
        yield load
        context.nodes.wait_until_ready()
        load.more(3)
    finally:
        load.end()
    judged(context.nodes, load)


class Trial:
    """A started fault and the state before its start. The methods observe its effects."""

    def __init__(self, fault: Fault) -> None:
        self.fault, self.nodes = fault, fault.context.nodes
        self.leader = fault.context.leader()
        self.pids = {node: child.pid for node, child in self.nodes.children.items()}
        self.clients = dict(fault.context.clients.working)
        self.connections = self.connections_made()
        fault.start()
        self.node = fault.nodes[-1] if fault.nodes else ""

    def killed(self) -> bool:
        dead = {node for node, child in self.nodes.children.items() if not child.alive}
        return dead == set(self.fault.nodes)

    def paused(self) -> bool:
        paused = {node for node, child in self.nodes.children.items() if is_paused(child)}
        return paused == set(self.fault.nodes)

    def restarted(self) -> bool:
        return all(child.pid != self.pids[node] for node, child in self.nodes.children.items())

    def wiped(self) -> bool:
        return self.killed() and not self.nodes.place(self.node).has_data()

    def client_replaced(self) -> bool:
        (successor,) = self.fault.context.clients.working.values()
        return successor.alive and not self.clients[self.fault.detail].alive

    def client_paused(self) -> bool:
        return is_paused(self.clients[self.fault.detail])

    def deposed(self) -> bool:
        return self.nodes.leader() not in (None, self.node)

    def falls_behind(self) -> bool:
        """Return whether the leader commits entries that the node does not acknowledge."""
        peers = self.nodes.status(self.nodes.leader() or self.node).get("peers", {})
        return (peers.get(self.node, {}).get("lag") or 0) > 15

    def write_seconds(self) -> float:
        """Return how long a write through the node takes."""
        begun = time.monotonic()
        ask(self.nodes.place(self.node).port, "POST", "/v1/sessions", {"ttl": 2})
        return time.monotonic() - begun

    def delays_round_trips(self) -> bool:
        delay = float(self.fault.detail.removesuffix(" ms")) / 1000
        return min(self.write_seconds() for _ in range(3)) > 2 * delay

    def retransmits(self) -> bool:
        return self.write_seconds() > 0.2

    def connections_made(self) -> int:
        return self.nodes.status("n1", PATIENCE)["counters"]["connections"]

    def reconnects(self) -> bool:
        return self.connections_made() > self.connections + 3

    def delays_syncs(self) -> bool:
        return self.fault.control.delayed_syncs > 0

    def reports_full_disk(self) -> bool:
        return self.nodes.status(self.node).get("full") is True

    def cannot_log(self) -> bool:
        """Return whether a write to the node's stderr would block."""
        path = f"/proc/{self.nodes.children[self.node].pid}/fd/2"
        with open(os.open(path, os.O_WRONLY | os.O_NONBLOCK), "wb", buffering=0) as stderr:
            return stderr.write(b"\n") is None

    def exited(self, code: int) -> bool:
        return self.nodes.children[self.node].exit_code == code

    def refuses_damaged(self, kind: str) -> bool:
        """Return whether the node has exited with the name of the damaged file."""
        file = self.fault.detail.split()[0]
        is_named = file in self.nodes.children[self.node].last_line()
        return self.exited(65) and is_named and file.startswith(kind)

    def drift(self) -> float:
        """Return the fraction by which a clock under the node's control runs fast."""
        clock = FaultyEnvironment(self.fault.control).monotonic
        begun, shown = time.monotonic(), clock()
        time.sleep(0.1)
        return (clock() - shown) / (time.monotonic() - begun) - 1

    def wall_clock_differs(self) -> bool:
        right = time.time()
        with pytest.MonkeyPatch.context() as patch:
            for name in ("time", "time_ns", "gmtime", "localtime"):
                patch.setattr(time, name, getattr(time, name))  # restores it afterwards
            skew_wall_clock(self.fault.control)
            return abs(time.time() - right) > PATIENCE


def is_paused(child: Child) -> bool:
    return Path(f"/proc/{child.pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"


EFFECTS: list[tuple[str, str | None, Callable[[Trial], bool]]] = [
    # The fault, the role of the node that it must hit, and its effect.
    # First, because a node that has rejoined may have no snapshot.
    ("flipped-snapshot", "follower", lambda trial: trial.refuses_damaged("snapshot")),
    ("kill-leader", "leader", Trial.killed),
    ("kill-follower", "follower", Trial.killed),
    ("kill-all", "all", Trial.killed),
    ("pause-leader", "leader", lambda trial: trial.paused() and trial.deposed()),
    ("pause-follower", "follower", Trial.paused),
    ("pause-all", "all", Trial.paused),
    ("rolling-restart", "all", Trial.restarted),
    ("wiped-node", "follower", Trial.wiped),
    ("kill-client", None, Trial.client_replaced),
    ("pause-client", None, Trial.client_paused),
    ("isolate-leader", "leader", Trial.deposed),
    ("mute-leader", "leader", Trial.deposed),
    ("deaf-leader", "leader", Trial.deposed),
    ("isolate-follower", "follower", Trial.falls_behind),
    ("halves", None, Trial.falls_behind),
    ("cut-pair", None, Trial.falls_behind),
    ("slow-links", None, Trial.delays_round_trips),
    ("lossy-links", "all", Trial.retransmits),
    ("reconnect-storm", "all", Trial.reconnects),
    ("failed-sync", "leader", lambda trial: trial.exited(70)),
    ("slow-sync", "leader", Trial.delays_syncs),
    ("stalled-disk", "follower", Trial.falls_behind),
    ("hung-disk", "follower", Trial.falls_behind),
    ("full-disk", "leader", lambda trial: trial.reports_full_disk() and trial.deposed()),
    ("full-disk", "follower", lambda trial: trial.reports_full_disk() and trial.falls_behind()),
    ("full-tmpfs", None, Trial.reports_full_disk),
    ("read-error", "follower", lambda trial: trial.exited(74)),
    ("flipped-read", "follower", lambda trial: trial.exited(65)),
    ("flipped-journal", "follower", lambda trial: trial.refuses_damaged("journal")),
    ("power-cut", None, Trial.killed),
    ("power-cut-all", "all", Trial.killed),
    ("clock-fast", "leader", lambda trial: 0.003 < trial.drift() < 0.01),
    ("clock-slow", "leader", lambda trial: 0.003 < -trial.drift() < 0.01),
    ("clock-jump", "leader", lambda trial: trial.fault.control.jumped > 0.5),
    ("wall-clock", "all", Trial.wall_clock_differs),
    ("blocked-log", "follower", Trial.cannot_log),
    ("slow-majority", None, lambda trial: trial.nodes.leader() not in (None, trial.leader)),
    ("stuck-leader", "leader", Trial.deposed),
]


def aimed(name: str, context: FaultContext, role: str | None) -> Fault:
    """Create a fault that hits a node of this role, if it selects its node by chance."""
    fault = FAULTS[name](context, 0.4)
    if role is not None:
        choose = fault.choose
        fault.choose = lambda leader: choose(leader=float(role == "leader"))
    return fault


def test_every_fault_has_an_expected_effect() -> None:
    assert {name for name, _, _ in EFFECTS} == set(FAULTS)


@pytest.mark.parametrize(
    ("name", "role", "effect"), EFFECTS, ids=[f"{name}:{role}" for name, role, _ in EFFECTS]
)
def test_fault_has_its_effect_and_loses_no_write(
    context: FaultContext, name: str, role: str | None, effect: Callable[[Trial], bool]
) -> None:
    if name not in SUPPORTED:
        pytest.skip(FAULTS[name].unsupported_reason())
    with checked_load(context, large=name.startswith("full-")):
        fault = aimed(name, context, role)
        trial = Trial(fault)
        try:
            context.wait(lambda: effect(trial), f"{name} had no effect")
        finally:
            fault.stop()
    if role == "all":
        assert sorted(fault.nodes) == sorted(context.nodes.ids)
    elif role is not None:
        assert (fault.nodes == (trial.leader,)) == (role == "leader")


def test_hung_disk_blocks_every_change_until_it_is_healed(tmp_path: Path) -> None:
    control = Control()
    disk = FaultyDisk(control)
    with contextlib.closing(disk.open(str(tmp_path / "journal"), create=True)) as file:
        changes = (
            lambda: file.write(b"x"),
            lambda: file.write_durable(0, b"x"),
            lambda: file.allocate(4_096),
            file.sync,
            lambda: disk.open(str(tmp_path / "new"), create=True).close(),
            lambda: disk.sync_dir(str(tmp_path)),
        )
        control.hung = True
        with ThreadPoolExecutor(len(changes)) as threads:
            pending = [threads.submit(change) for change in changes]
            done, _ = wait(pending, timeout=0.2)
            control.heal_disk()
    assert not done
    assert [each.result() for each in pending] == [None] * len(changes)


def test_clock_jump_on_a_follower_causes_no_election(context: FaultContext) -> None:
    def term_survives_a_jump() -> bool:
        fault = aimed("clock-jump", context, "follower")
        term = context.nodes.status(context.leader())["term"]
        fault.start()
        clock = FaultyEnvironment(fault.control).monotonic
        fault.control.jumped += 10  # longer than any election timeout
        assert clock() - time.monotonic() > 9
        load.more(20)
        return context.nodes.status(context.leader())["term"] == term

    with checked_load(context) as load:
        # A busy machine can cause an election too, but not every time.
        assert any(term_survives_a_jump() for _ in range(3))


def test_power_cut_exposes_a_node_that_acknowledges_unsynced_writes(tmp_path: Path) -> None:
    def cut_power_repeatedly() -> None:
        for pick in (0.1, 0.2, 0.3, 0.4, 0.5):  # a disk may keep all unsynced pages by chance
            with checked_load(context) as load:
                load.more(20)
                fault = FAULTS["power-cut-all"](context, pick)
                fault.start()
                fault.stop()
                context.wait(context.nodes.ready, "not all nodes were ready")

    with prepared(tmp_path, ["power-cut-all"]) as context:
        for launch in context.nodes.launch.values():
            launch.program[:3] = [sys.executable, "-m", "tests.chaos.nemesis.unsynced_node"]
        context.nodes.start_all()
        context.nodes.wait_until_ready()
        # The symptom depends on the pages that each disk keeps. A node that loses its boot number
        # repeats request ids, which causes conflicts. One that finds a damaged journal exits.
        symptoms = "grants lost|granted twice|conflicts on new locks|exited unexpectedly"
        with pytest.raises((AssertionError, NotReached), match=symptoms):
            cut_power_repeatedly()
