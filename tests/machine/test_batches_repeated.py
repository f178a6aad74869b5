"""What a repeated batch answers after the waits of its commands have ended."""

from __future__ import annotations

from typing import Any

import pytest

from raftcoord.commands import (
    AcquireLock,
    BatchDone,
    Granted,
    Part,
    ReleaseLock,
    encode_batch,
    encode_part,
    keyed,
)
from raftcoord.errors import LockHeld
from raftcoord.machine.machine import Machine

HELD = AcquireLock("x", "a", ttl=60_000)
WAITS = AcquireLock("x", "b", ttl=60_000, wait=500)


def batch(gateway: str, *parts: Part) -> bytes:
    """Return the entry with these commands, numbered from 1 by their gateway."""
    encoded = [encode_part(part) for part in parts]
    return encode_batch(gateway, 1, len(parts) + 1, 1, encoded)


@pytest.mark.parametrize(("release", "expected"), [(True, Granted), (False, LockHeld)])
def test_a_repeat_under_a_key_hears_how_the_wait_ended(release: bool, expected: type) -> None:
    machine = Machine()
    key = keyed("k", WAITS)
    first = batch("n1", Part(1, HELD), Part(2, WAITS, key=key))
    again = batch("n2", Part(1, WAITS, key=key))
    machine.apply(1, 1, 1, first)
    machine.apply(2, 1, 2, again)
    over = ReleaseLock("x", "a", 1) if release else AcquireLock("y", "c", ttl=60_000)
    machine.apply(3, 1, 400 if release else 900, batch("n3", Part(1, over)))
    for entry, place in ((first, 1), (again, 0)):
        reply: Any = machine.apply(machine.applied + 1, 1, 901, entry).reply
        assert isinstance(reply, BatchDone)
        assert isinstance(reply.replies[place], expected)
