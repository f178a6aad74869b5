"""Events of locks, elections and run-once slots. The key of each is the name."""

from typing import Any

from msgspec import Struct

from raftcoord.commands import Meta
from raftcoord.machine.events import Collection, LockGranted, LockReleased

LOCKS = Collection("locks", has_names=True)
ELECTIONS = Collection("elections", has_names=True)
ONCE = Collection("once", has_names=True)

LOCKS.hides("lock.all-granted", "lock.wait-ended")  # `AllLocksGranted` and `WaitEnded`

SIMPLE_OWNER = "simple protocol"
"""Placeholder for a value of the simple protocol, which would let a reader release the lock."""


class Elected(Struct, frozen=True, gc=False):
    """New leader of an election, and the election's current value."""

    token: int
    session: int | None
    owner: str
    meta: Meta | None
    value: Any


class ValueProclaimed(Struct, frozen=True, gc=False):
    """New value, set by the leader with this token."""

    token: int
    value: Any


class Vacant(Struct, frozen=True, gc=False):
    """End of the term with this token, without a successor. `reason` is as in `LockReleased`."""

    token: int
    reason: str


class Claimed(Struct, frozen=True, gc=False):
    """First claim of a slot."""

    slot: str
    owner: str
    meta: Meta | None


@LOCKS.shows(LockGranted, "lock.granted")
def _granted(data: LockGranted) -> dict[str, Any]:
    reply = data.reply
    return _holder(reply.token, reply.session, reply.owner, data.simple)


@LOCKS.shows(LockReleased, "lock.released")
def _released(data: LockReleased) -> dict[str, Any]:
    shown = _holder(data.token, data.session, data.owner, data.simple)
    shown["reason"] = data.reason
    return shown


def _holder(token: int, session: int | None, owner: str, simple: bool) -> dict[str, Any]:
    if simple:
        return {"token": token, "owner": SIMPLE_OWNER}
    if session is None:
        return {"token": token, "owner": owner}
    return {"token": token, "owner": owner, "session": session}


@ELECTIONS.shows(Elected, "election.elected")
def _elected(data: Elected) -> dict[str, Any]:
    shown = _holder(data.token, data.session, data.owner, simple=False)
    shown["value"] = data.value
    return _with_meta(shown, data.meta)


@ELECTIONS.shows(ValueProclaimed, "election.proclaimed")
def _proclaimed(data: ValueProclaimed) -> dict[str, Any]:
    return {"token": data.token, "value": data.value}


@ELECTIONS.shows(Vacant, "election.vacant")
def _vacant(data: Vacant) -> dict[str, Any]:
    return {"token": data.token, "reason": data.reason}


@ONCE.shows(Claimed, "once.claimed")
def _claimed(data: Claimed) -> dict[str, Any]:
    return _with_meta({"slot": data.slot, "owner": data.owner}, data.meta)


def _with_meta(shown: dict[str, Any], meta: Meta | None) -> dict[str, Any]:
    if meta is not None:
        shown["meta"] = meta
    return shown
