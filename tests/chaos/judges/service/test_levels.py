"""The judge of feature levels."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from chaos.simulation.cluster.builds import ADVANCED, NEW, OLD_BUILDS, ORDINARY
from chaos.simulation.judges.service.levels import REPORT_LIFETIME, FeatureLevels
from chaos.simulation.violation import Violation
from raftcoord.commands import Envelope, RaiseLevel, encode
from raftcoord.consensus.raft.core import FOLLOWER, LEADER, REGULAR

OLD = OLD_BUILDS[1]
LOW, HIGH = OLD.highest, NEW.highest
STAMP = bytes(8)


def entry(command: Any, version: int = 1) -> bytes:
    return REGULAR + STAMP + encode(Envelope("n1", 1, 0, 0, "", command, version), NEW)


PLAIN, NEWS, RAISE = entry(ORDINARY), entry(ADVANCED, 2), entry(RaiseLevel(HIGH))


def world(*, old: str = "", level: int = LOW, down: str = "") -> Any:
    """Return a world in which n1 leads n2 and n3 in term 4."""
    names = ("n1", "n2", "n3")
    configuration = SimpleNamespace(members=dict.fromkeys(names))
    hosts = {}
    for name in names:
        machine = SimpleNamespace(level=level)
        core = SimpleNamespace(
            role=LEADER if name == "n1" else FOLLOWER,
            term=4,
            commit=8,
            term_at=lambda index: 4,
            history=SimpleNamespace(current=configuration),
        )
        node = SimpleNamespace(core=core, machine=machine)
        hosts[name] = SimpleNamespace(node=node, machine=machine, runs=OLD if name in old else NEW)
    loop = SimpleNamespace(is_alive=lambda name: name not in down)
    return SimpleNamespace(hosts=hosts, members=hosts, loop=loop)


def judge_of(seen: Any) -> FeatureLevels:
    judge = FeatureLevels()
    judge.began(seen)
    return judge


@pytest.mark.parametrize("level", [LOW, HIGH])
def test_supported_commands_may_be_appended(level: int) -> None:
    judge = judge_of(world(level=level))
    for command in (PLAIN, NEWS) if level == HIGH else (PLAIN,):
        judge.appended(1.0, "n1", 9, 4, command)


def test_command_above_the_level_is_a_violation() -> None:
    judge = judge_of(world())
    judge.appended(1.0, "n2", 9, 4, NEWS)  # a follower only copies
    judge.appended(1.0, "n1", 9, 3, NEWS)  # an entry of another term is also only a copy
    with pytest.raises(Violation, match=f"appends entry 9, which needs {HIGH}"):
        judge.appended(1.0, "n1", 9, 4, NEWS)


def test_level_rises_when_all_know_it() -> None:
    judge_of(world()).appended(1.0, "n1", 9, 4, RAISE)
    for lacks in (world(old="n3"), world(down="n3")):
        with pytest.raises(Violation, match=f"raises it to {HIGH}: n3 lacks support"):
            judge_of(lacks).appended(1.0, "n1", 9, 4, RAISE)


def test_level_counts_once_it_is_committed() -> None:
    seen = world()
    judge = judge_of(seen)
    judge.appended(1.0, "n1", 9, 4, RAISE)
    with pytest.raises(Violation):
        judge.appended(1.0, "n1", 10, 4, NEWS)
    seen.hosts["n1"].node.core.commit = 9
    judge.appended(1.0, "n1", 10, 4, NEWS)


def test_recently_reported_level_still_counts() -> None:
    for later, fine in ((REPORT_LIFETIME / 2, True), (REPORT_LIFETIME * 2, False)):
        seen = world()
        judge = judge_of(seen)
        judge.stopped(10.0, "n3", 1, "kill")
        seen.hosts["n3"].runs = OLD
        if fine:
            judge.appended(10.0 + later, "n1", 9, 4, RAISE)
        else:
            with pytest.raises(Violation):
                judge.appended(10.0 + later, "n1", 9, 4, RAISE)


def test_node_exits_as_too_old_only_below_the_log_level() -> None:
    seen = world(old="n3")
    judge, why = judge_of(seen), "n3 stops: … upgrade this node"
    judge.stopped(1.0, "n3", 1, "kill")
    with pytest.raises(Violation, match=f"n3 supports feature level {LOW}"):
        judge.stopped(1.0, "n3", 1, why)
    seen.hosts["n3"].runs = NEW
    judge.appended(2.0, "n1", 9, 4, RAISE)
    seen.hosts["n3"].runs = OLD
    judge.stopped(9.0, "n3", 2, why)


def test_final_level_is_the_highest_common_one() -> None:
    judge_of(world(level=HIGH)).ended(1.0, world(level=HIGH))
    judge_of(world()).ended(1.0, world(old="n2"))
    with pytest.raises(Violation, match=f"every member supports feature level {HIGH}"):
        judge_of(world()).ended(1.0, world())
