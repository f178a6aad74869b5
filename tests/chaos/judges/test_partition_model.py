"""The model of partitions accepts the real machine, and rejects each bug of their rules."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from chaos.mutation.catalogue import MUTATIONS
from chaos.mutation.patching import patched
from raftcoord.commands import (
    LEVELS,
    AcknowledgeRing,
    CloseSession,
    DeleteRing,
    JoinRing,
    LeaveRing,
    OpenSession,
    PutRing,
    RaiseLevel,
    RingChanged,
)
from tests.chaos.judges.harness import Log, Step, cases, check_script, expect_violation

NAMES = tuple("stuvwxyz")
RAISE = RaiseLevel(LEVELS.highest)


def put(partitions: int | tuple[str, ...], *, handoff: bool = True, reply: Any = None) -> Step:
    return Step(PutRing("r", handoff=handoff, partitions=partitions), reply, version=3)


def join(member: str, session: int, weight: float = 1.0) -> JoinRing:
    return JoinRing("r", member, weight, session=session)


FIRST = [RAISE, OpenSession(9_000), OpenSession(9_000), put(NAMES), join("a", 1)]
"""Version 2, in which one member has all partitions."""
SECOND = [*FIRST, join("b", 2)]
ACKNOWLEDGE = AcknowledgeRing("r", "a", 3, 1)

BUGS = {
    "partitions-uneven-by-weight": ([*FIRST, join("b", 2, 0.5)], "partitions", "uneven"),
    "partitions-dealt-anew": ([*SECOND, join("c", 2)], "partitions", "moved needlessly"),
    "partition-names-change-without-handoff": (
        [*SECOND, ACKNOWLEDGE, put(NAMES[:1])],
        "one holder",
        "but belongs to",
    ),
    "former-owner-not-waited-for": (SECOND, "one holder", "may still serve"),
    "acknowledgement-releases-later-versions": (
        [*SECOND, AcknowledgeRing("r", "a", 2, 1)],
        "one holder",
        "may still serve",
    ),
    "ownership-without-a-new-token": ([*SECOND, ACKNOWLEDGE], "tokens", "with token"),
}


@pytest.mark.parametrize("mutation", BUGS)
def test_bug_in_the_machine_is_a_violation(mutation: str) -> None:
    script, judge, words = BUGS[mutation]
    Log().play(*script)
    with patched(MUTATIONS[mutation].patch), expect_violation(judge, words):
        Log().play(*script)


UNCHANGED = RingChanged("r", 2, False)


@cases({"put": put(4, reply=UNCHANGED), "join": Step(join("a", 1, 500.0), UNCHANGED)})
def test_accepted_command_without_effect_is_a_violation(case: Step) -> None:
    check_script([*FIRST, case], "partitions", "lacks")


def random_command(random: Random, log: Log) -> Any:
    session = random.choice(list(log.machine.sessions.table.rows) or [1])
    member = random.choice("abcde")
    ring = log.machine.rings.table.get("r")
    version = 1 if ring is None else ring.version - random.randrange(2)
    weight = random.choice((0.01, 0.3, 1.0, 1.0, 1.0, 3.0, 100.0))
    commands = {
        OpenSession(2_000): 2.0,
        CloseSession(session): 0.5,
        join(member, session, weight): 6.0,
        JoinRing("r", member, session=session, state="draining"): 1.0,
        LeaveRing("r", member): 2.0,
        AcknowledgeRing("r", member, version, session): 5.0,
        DeleteRing("r"): 0.3,
    }
    return random.choices(list(commands), list(commands.values()))[0]


@pytest.mark.parametrize("handoff", [False, True])
def test_random_log_with_batches_and_expiries_is_valid(handoff: bool) -> None:
    random, log = Random(1), Log()
    log.play(RAISE)
    for number in range(1, 300):
        if log.machine.rings.layouts.partitions("r") is None:  # a join may have recreated it
            log.play(Step(DeleteRing("r"), seq=10 * number - 5))
        if "r" not in log.machine.rings.table.rows or random.random() < 0.15:
            names = tuple(random.sample(NAMES, random.randint(1, len(NAMES))))
            step = put(random.choice((names, names, 13)), handoff=handoff)
        else:
            batch = [random_command(random, log) for _ in range(random.randint(1, 3))]
            step = Step(batch if len(batch) > 1 else batch[0], after=random.choice((1, 1, 300)))
        step.seq = 10 * number
        log.play(step)
    assert log.machine.rings.table.rows["r"].version > 100
