"""The judge of full disks."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from chaos.simulation.judges.service.full_disks import REPORT_DELAY, TRANSFER_TIMEOUT, FullDisks
from chaos.simulation.violation import Violation
from raftcoord.consensus.raft.core import FOLLOWER, LEADER, NO_OP, REGULAR

STAMP = bytes(8)
CLIENTS, TIME = REGULAR + STAMP + b"lock", REGULAR + STAMP + b"time"


def world(*, full: str = "", far: str = "", behind: str = "") -> Any:
    """Return a world in which n1 leads n2 and n3 in term 4."""
    members = {name: _member(name, full, behind) for name in ("n1", "n2", "n3")}
    cuts = {(a, b): 0.0 for a in far.split() for b in members if a != b}
    net = SimpleNamespace(loss=0, loss_reset=0, _cuts=cuts, _slow={}, _narrow={})
    loop = SimpleNamespace(net=net)
    return SimpleNamespace(
        members=members, hosts=members, loop=loop, sync=(0, 1), clocks_honest=True
    )


def _member(name: str, full: str, behind: str) -> Any:
    last = 8 if name in behind else 9
    core = SimpleNamespace(
        role=LEADER if name == "n1" else FOLLOWER,
        term=4,
        voters=frozenset(("n1", "n2", "n3")),
        log=SimpleNamespace(full=name in full, tail_cut=False),
        settings=SimpleNamespace(advance=lambda term: b"time"),
        last=lambda: last,
        is_voter=lambda: True,
        vote_counts=lambda node: True,
        now=lambda: 100.0,
        followers={other: SimpleNamespace(heard_at=0.0) for other in ("n2", "n3")},
    )
    return SimpleNamespace(
        node=SimpleNamespace(core=core),
        paused=False,
        stopping=False,
        env=SimpleNamespace(sync=(0, 1), is_stalled=False),
        disk=SimpleNamespace(hook=None),
    )


def watch(seen: Any) -> FullDisks:
    judge = FullDisks()
    judge.began(seen)
    return judge


def run_ticks(judge: FullDisks, seen: Any, seconds: float) -> None:
    for half in range(int(seconds * 2) + 1):
        judge.tick(half / 2, seen)


def test_full_leader_that_others_could_follow_hands_over() -> None:
    seen = world(full="n1")
    run_ticks(watch(seen), seen, TRANSFER_TIMEOUT)
    with pytest.raises(
        Violation, match=r"the disk of n1 has been full since .*, but it still leads"
    ):
        run_ticks(watch(seen), seen, TRANSFER_TIMEOUT + 1)


@pytest.mark.parametrize(
    "seen",
    [
        world(),
        world(full="n2"),
        world(full="n1 n2"),
        world(full="n1", far="n2"),
        world(full="n1", behind="n2 n3"),
    ],
)
def test_leader_with_space_or_without_a_successor_may_stay(seen: Any) -> None:
    run_ticks(watch(seen), seen, 10)


def test_fault_meanwhile_excuses_it() -> None:
    seen = world(full="n1")
    judge = watch(seen)
    run_ticks(judge, seen, TRANSFER_TIMEOUT)
    judge.fault(2.1, "split", "over")
    judge.tick(2.5, seen)
    judge.tick(2.5 + TRANSFER_TIMEOUT, seen)


def test_full_leader_appends_nothing_of_a_client() -> None:
    judge = watch(world(full="n1"))
    for command in (TIME, NO_OP + STAMP):
        judge.appended(1.0, "n1", 10, 4, command)
    judge.appended(1.0, "n1", 10, 3, CLIENTS)
    judge.appended(1.0, "n2", 10, 4, CLIENTS)
    with pytest.raises(Violation, match="full, and as leader it appends entry 10"):
        judge.appended(1.0, "n1", 10, 4, CLIENTS)
    watch(world()).appended(1.0, "n1", 10, 4, CLIENTS)


@pytest.mark.parametrize(
    ("full", "far", "heard"),
    [("n2 n3", "", 99.9), ("n2", "", 99.9), ("n2 n3", "n3", 99.9), ("n2 n3", "", 99.0)],
)
def test_leader_of_full_followers_appends_nothing_of_a_client(
    full: str, far: str, heard: float
) -> None:
    seen = world(full=full, far=far)
    for name in ("n2", "n3"):
        seen.members["n1"].node.core.followers[name].heard_at = heard
    judge = watch(seen)
    run_ticks(judge, seen, 0.5)
    judge.appended(REPORT_DELAY, "n1", 10, 4, CLIENTS)
    if (full, far, heard) != ("n2 n3", "", 99.9):
        judge.appended(0.8, "n1", 11, 4, CLIENTS)
        return
    with pytest.raises(Violation, match=r"most disks have been full since .*, and it appends"):
        judge.appended(0.8, "n1", 11, 4, CLIENTS)


def test_brief_free_space_restarts_the_timer() -> None:
    seen = world(full="n2 n3")
    for follower in seen.members["n1"].node.core.followers.values():
        follower.heard_at = 99.9
    judge = watch(seen)
    run_ticks(judge, seen, 0.5)
    log = seen.members["n2"].node.core.log
    log.full = False
    judge.appended(0.8, "n2", 10, 4, CLIENTS)
    log.full = True
    judge.appended(0.9, "n1", 11, 4, CLIENTS)
