"""The commands and limits of released feature levels never change."""

from functools import cache
from pathlib import Path
from typing import Any, get_args

from raftcoord import hashring
from raftcoord.commands import LEVELS, AnyCommand
from raftcoord.commands.locks import DEFAULT_SLOT_RETENTION
from raftcoord.machine import budget, execution, founding, successor
from raftcoord.machine import machine as state
from raftcoord.machine.access import changes, revocation
from raftcoord.machine.keys import history
from raftcoord.machine.locks import deadlocks, errors, locks, scheduler
from raftcoord.machine.requests import idempotency
from raftcoord.machine.store import expiries, payers
from raftcoord.machine.transactions import transactions
from raftcoord.shared import saga_hooks
from tests.machine.compatibility.replay import owner_of_bound
from tests.machine.story import tag_of
from tests.released import (
    FIRST,
    LATEST,
    RENAMED_BOUNDS,
    ROOT,
    Release,
    each_release,
    output_of,
    released_build,
)

PRINT_BOUNDS = """
import json
from raftcoord import commands
from raftcoord.commands import bounds
owners = [bounds, *(it for name, it in vars(commands).items() if name.endswith("Bounds"))]
declared = [pair for owner in owners for pair in vars(owner).items()]
limits = {name: it for name, it in declared if name.isupper() and name[0] != "_"}
print(json.dumps(limits))
"""

PRINT_TAGS = """
import json, typing
from raftcoord.commands import AnyCommand
print(json.dumps([kind.__struct_config__.tag for kind in typing.get_args(AnyCommand)]))
"""


@cache
def formats() -> list[dict[str, Any]]:
    """Return the formats of the latest release and of this build."""
    program = Path(__file__).with_name("formats.py")
    return [output_of(build, program) for build in (released_build(LATEST), ROOT)]


def test_every_new_command_has_a_feature_level() -> None:
    first = output_of(released_build(FIRST), "-c", PRINT_TAGS)
    new = {tag for step in LEVELS.steps for tag, change in step.items() if change.version == 1}
    assert {"batch", *map(tag_of, get_args(AnyCommand))} == {*first, *new}


def test_released_levels_are_frozen() -> None:
    old, new = formats()
    assert new["levels"][: LATEST.level] == old["levels"]
    assert new["rule versions"].items() >= old["rule versions"].items()


def test_a_command_gains_fields_and_values_only_with_a_new_level() -> None:
    old, new = formats()
    changed = {tag for step in LEVELS.steps[LATEST.level :] for tag in step}
    assert "/key.commit.guards/None.lock = None" in old["commands"]["key.commit"]
    for tag, facts in old["commands"].items():
        if tag in changed:
            assert set(new["commands"][tag]) >= set(facts)
        else:
            assert new["commands"][tag] == facts


@each_release
def test_limits_match_the_release(release: Release) -> None:
    """A changed default or limit changes the state, so it needs a feature level (`versions`)."""
    was = output_of(released_build(release), "-c", PRINT_BOUNDS)
    assert len(was) > 50
    renamed = {RENAMED_BOUNDS.get(name, name): value for name, value in was.items()}
    assert {name: getattr(owner_of_bound(name), name) for name in renamed} == renamed


def test_constants_that_shape_the_state_keep_their_released_values() -> None:
    assert (DEFAULT_SLOT_RETENTION, hashring.DEFAULT_VIRTUAL_NODES) == (86_400_000, 128)
    assert (deadlocks.MAX_EDGES, deadlocks.MAX_SKIPPED, deadlocks.MAX_LISTED) == (
        10_000,
        50_000,
        64,
    )
    assert (revocation.MAX_WAITERS, revocation.MAX_LOCKS) == (2_048, 32_768)
    assert (idempotency.OVERHEAD, locks.MAX_FORCED, errors.RETRY_AFTER) == (1_024, 1_000, 1_000)
    assert (execution.EXPIRIES_PER_ENTRY, execution.CHANGES_PER_ENTRY) == (256, 4_096)
    assert state.PRIORITY_GRACE == 1_000
    assert (saga_hooks.ON_COMMIT, saga_hooks.ON_ABORT) == ("(on_commit) ", "(on_abort) ")
    assert (scheduler.MAX_GRANTS, scheduler.MAX_CHANGES, scheduler.MAX_OVERTAKEN) == (256, 4_096, 8)
    assert (scheduler.MAX_CLOSED_SCANNED, scheduler.MAX_OTHER_WAITS, scheduler.MAX_LISTED) == (
        256,
        64,
        16,
    )
    assert (budget.SHARE, budget.RESERVE_PERCENT, budget.RETRY_AFTER) == (8, 10, 60)
    assert (budget.PRESSURE_PERCENT, budget.OVERDRAWN_PERCENT) == (75, 125)
    assert (history.DROPPED_AT_ONCE, history.MAX_CHANGES) == (16, 16_384)
    assert (history.BYTES_PER_CHANGE, history.STUBS_DIVISOR, history.OVERSIZE_GRACE) == (
        160,
        4,
        5_000,
    )
    assert (budget.BUFFER_DIVISOR, budget.MIN_BUFFER, payers.ROW_BYTES) == (8, 4 << 20, 100)
    assert (60_000, range(1 << 24, 1 << 30)) == (changes.TICK, founding.FIRST_VERSIONS)
    assert (idempotency.BUCKET, idempotency.ROUNDING, transactions.SHRUNK_AT_ONCE) == (64, 1_000, 8)
    assert (expiries.CHUNK, expiries.PRECISION, expiries.MAX_ROUNDING) == (32, 10, 1 << 16)
    assert (
        range(10**12, 9 * 10**12),
        range(1 << 30),
        1 << 32,
    ) == (founding.NEW_BASES, founding.RESTORED_BASES, successor.LEAP)
