"""The model of idempotency keys."""

from __future__ import annotations

import pytest

from chaos.simulation.judges.idempotency import IdempotencyModel
from chaos.simulation.violation import Violation
from raftcoord.commands import Envelope, OpenSession, Replayed, SessionOpened, encode_reply, keyed
from raftcoord.errors import LimitReached, Overloaded, RaftcoordError, Stale
from raftcoord.machine.machine import Applied

OPENED = SessionOpened(1, 2_000)


def entry(seq: int, reply: object, gateway: str = "n1") -> Applied:
    """Return an applied `OpenSession` with the idempotency key "k"."""
    command = OpenSession(2_000)
    envelope = Envelope(gateway, 1, seq, 1, "", command, 1, keyed("k", command))
    return Applied(reply, (), envelope)  # type: ignore[arg-type]


@pytest.fixture
def keys() -> IdempotencyModel:
    """Return a model that has seen the key's first request."""
    keys = IdempotencyModel()
    assert keys.execute(1, entry(1, OPENED), fresh=True)[1:] == (OPENED, True)
    return keys


def test_repeat_is_answered_as_the_first_time(keys: IdempotencyModel) -> None:
    again = entry(1, Replayed(encode_reply(OPENED)), "n2")
    assert keys.execute(2, again, fresh=True)[1:] == (OPENED, False)
    assert keys.repeats == 1


@pytest.mark.parametrize("error", [Stale("late"), Overloaded("beyond the window")])
def test_request_level_errors_are_valid_for_a_used_key(
    keys: IdempotencyModel, error: RaftcoordError
) -> None:
    keys.execute(2, entry(1, error, "n2"), fresh=True)


def test_key_is_executed_twice(keys: IdempotencyModel) -> None:
    with pytest.raises(Violation, match="is executed again"):
        keys.execute(2, entry(2, SessionOpened(2, 2_000)), fresh=True)


def test_retry_is_rejected_after_success(keys: IdempotencyModel) -> None:
    with pytest.raises(Violation, match=r"is refused \(limit-reached\) although it was executed"):
        keys.execute(2, entry(2, LimitReached("no")), fresh=True)
