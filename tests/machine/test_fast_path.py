"""The state machine's fast path gives the same state, replies and events as the general rules."""

from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from raftcoord.commands import (
    AcquireLock,
    AnyCommand,
    Envelope,
    Part,
    RefreshLock,
    ReleaseLock,
    bounds,
    decode,
    encode_batch,
    keyed,
)
from raftcoord.commands.access import OPERATOR, BeginAccess, PutIdentity, PutRole, Rule
from raftcoord.machine import Machine, execution, fast_path
from tests.machine.helpers import check_indexes, packed
from tests.machine.logs import OWNERS, Entry, LogMaker
from tests.machine.test_batches import Caller, replies

TTLS = (None, 50, 300, 300, 5_000, 5_000, 5_000, 0, bounds.LOCK_TTL + 1)
OPTIONS = (
    {"mode": "shared"},
    {"limit": 2},
    {"permits": 1},
    {"delay": 300},
    {"hold_at_least": 300},
    {"max_hold": 300},
    {"reentrant": True},
    {"wait": 1_000},
    {"meta": {"k": 1}},
)


class PlainLogMaker(LogMaker):
    """Maker of batches with runs of plain commands, and of commands that are almost plain."""

    def _command(self) -> AnyCommand:
        random, grants = self._random, self._machine.locks.grants.table
        name, owner, ttl = f"p{random.randrange(24)}", random.choice(OWNERS), random.choice(TTLS)
        session = random.choice((None, self._some_session()))
        if random.randrange(4) == 0:
            return super()._command()
        if random.randrange(2) or not len(grants):
            options = random.choice(OPTIONS) if random.randrange(4) == 0 else {}
            return AcquireLock(name, owner, session, ttl, **options)
        token = random.choice(list(grants.rows))
        grant = grants[token]
        held = grant.name, grant.holder.owner, token, grant.holder.session
        command = random.choice((ReleaseLock(*held), RefreshLock(*held, ttl)))
        wrong = random.choice(({"name": name}, {"owner": owner}, {"session": session}))
        return replace(command, **wrong) if random.randrange(6) == 0 else command

    def batch_with_keys(self) -> Entry:
        """Return the next batch, with idempotency keys on some of its commands."""
        (index, term, time, payload), _ = self.batch()
        batch: Any = decode(payload)
        parts = [
            part if part.seq % 11 else replace(part, key=keyed(f"k{part.seq % 5}", part.command))
            for part in batch.command.parts
        ]
        return index, term, time, encode_batch(batch.gateway, 1, batch.seq, batch.low, parts)


def compare(seed: int) -> Counter[type]:
    """Apply a random log with and without the fast path; count the commands that took it."""
    fast, general, taken = Machine(), Machine(), Counter[type]()
    apply = fast._executor._fast_path.apply

    def counted(batch: Envelope, low: int, parts: Sequence[Part]) -> fast_path.Run | None:
        run = apply(batch, low, parts)
        taken[type(parts[0].command)] += 0 if run is None else len(run.replies)
        return run

    fast._executor._fast_path.apply = counted
    general._executor._fast_path.apply = lambda *_: None
    maker = PlainLogMaker(Random(seed), fast)
    for number in range(200):
        entry = maker.batch_with_keys() if number else maker.raised()
        assert fast.apply(*entry) == general.apply(*entry)
        assert fast.digest() == general.digest()
    assert packed(fast) == packed(general)
    check_indexes(fast)
    return taken


@pytest.mark.parametrize("seed", range(30))
def test_both_paths_agree(seed: int) -> None:
    taken = compare(seed)
    assert min(taken[kind] for kind in (AcquireLock, RefreshLock, ReleaseLock)) > 10


@pytest.mark.parametrize("seed", range(10))
def test_both_paths_agree_at_the_limits(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(execution, "EXPIRIES_PER_ENTRY", 2)
    monkeypatch.setattr(execution, "CHANGES_PER_ENTRY", 40)
    monkeypatch.setattr(bounds, "HOLDINGS", 2)
    assert compare(seed)[AcquireLock] > 10


@pytest.mark.parametrize("last_step", ["LockGranted", "LockReleased", "Refreshed"])
def test_a_bug_in_the_fast_path_is_undone(last_step: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """These objects are made after the tables were changed."""
    make, calls = getattr(fast_path, last_step), []

    def faulty(*fields: Any) -> Any:
        calls.append(fields)
        if len(calls) % 3 == 0:
            raise RuntimeError("a bug")
        return make(*fields)

    monkeypatch.setattr(fast_path, last_step, faulty)
    compare(1)
    assert len(calls) > 10


def test_permissions_are_checked_for_each_command() -> None:
    machine = Caller().machine
    commands = [
        (BeginAccess("root", "c", b"d"), OPERATOR),
        (PutRole("worker", (Rule("write", "locks", "x/"),)), "root"),
        (PutIdentity("ann", ("worker",)), "root"),
        *((AcquireLock(name, "w", ttl=500), "ann") for name in ("x/1", "x/2", "y/1", "x/3")),
        (AcquireLock("x/4", "w", ttl=500), ""),
    ]
    parts = [Part(seq, *command) for seq, command in enumerate(commands, 1)]
    applied = machine.apply(2, 1, 1_000, encode_batch("n1", 1, 99, 1, parts))
    kinds = [type(reply).__name__ for reply in replies(applied)[3:]]
    assert kinds == ["Granted", "Granted", "Forbidden", "Granted", "Unauthenticated"]
