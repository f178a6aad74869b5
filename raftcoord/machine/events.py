"""What happened in an entry, for those who wait or watch.

| kind | key | data |
|---|---|---|
| session.opened, session.ended | session id | `SessionEvent` |
| lock.granted | lock | `LockGranted` |
| lock.all-granted | the first lock | `AllLocksGranted` |
| lock.wait-ended | lock | `WaitEnded` |
| lock.released | lock | `LockReleased` |
| election.elected | election | `Elected` |
| election.proclaimed | election | `ValueProclaimed` |
| election.vacant | election | `Vacant`; not where another leads at once |
| once.claimed | name | `Claimed` |
| ring.changed, ring.deleted, ring.settled | ring | version |
| transaction.begun, .decided, .finished, .forgotten | transaction id | `TransactionEvent` |
| transaction.retry | transaction id | participant that is to be told of the decision now |
| alarm | what failed | `AlarmRaised` |

Keys are text. Events leave with `Applied`. What watchers see of them is kept in the change feed
(`feed`); the table `SHOWN` says for each kind what that is. Locks whose names begin with a control
character belong to other resources, which have events of their own: nobody is shown theirs.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec import Struct

from raftcoord.commands import AllGranted, Granted, Meta
from raftcoord.errors import RaftcoordError


class Event(NamedTuple):
    """One thing that happened."""

    kind: str
    key: str
    data: Any


class RequestId(Struct, frozen=True, array_like=True, gc=False):
    """The request id of a gateway: who waits for an answer. `seq` is 0 where none was given."""

    gateway: str
    boot: int
    seq: int


class SessionEvent(Struct, frozen=True, gc=False):
    """A session began or ended; `reason`: opened, closed, expired."""

    reason: str


class LockGranted(Struct, frozen=True, gc=False):
    """A grant, and the requests that it answers. simple: its owner is a value of the simple
    protocol, which frees the lock."""

    requests: tuple[RequestId, ...]
    reply: Granted
    simple: bool = False


class AllLocksGranted(Struct, frozen=True, gc=False):
    """Several locks were granted at once: the requests that this answers. Each of them has its own
    `lock.granted` before, which answers nobody."""

    requests: tuple[RequestId, ...]
    reply: AllGranted


class WaitEnded(Struct, frozen=True, gc=False):
    """These requests wait no longer; `error` is their answer."""

    requests: tuple[RequestId, ...]
    error: RaftcoordError


class LockReleased(Struct, frozen=True, gc=False):
    """A grant is over; `reason`: released, expired, session-gone, cancelled, forced.
    simple: as there."""

    token: int
    session: int | None
    owner: str
    reason: str
    simple: bool = False


class Elected(Struct, frozen=True, gc=False):
    """Somebody leads; `value` is the election's from now on."""

    token: int
    session: int | None
    owner: str
    meta: Meta | None
    value: Any


class ValueProclaimed(Struct, frozen=True, gc=False):
    """The leader of this token set the value."""

    token: int
    value: Any


class Vacant(Struct, frozen=True, gc=False):
    """Nobody leads; token: of the term that ended, reason: as in `LockReleased`."""

    token: int
    reason: str


class Claimed(Struct, frozen=True, gc=False):
    """A slot has its one claimant."""

    slot: str
    owner: str
    meta: Meta | None


class TransactionEvent(Struct, frozen=True, gc=False):
    """Where a transaction stands after the entry."""

    state: str
    decision: str | None
    reason: str | None


class AlarmRaised(Struct, frozen=True, gc=False):
    """A bug was met and undone; `trace` is for the node's own log and differs between nodes."""

    index: int
    error: str
    trace: str


# What watchers see, in the words of the API: durations in seconds, no fields without a value.


class Shown(NamedTuple):
    """How watchers see a kind of event.

    Args:
        collection: the first part of its path; the event's key is the rest.
        type: of the event's data, to read it back from where it is kept.
        data: what is told of that.
    """

    collection: str
    type: Any
    data: Callable[[Any], dict[str, Any]]


def _granted(data: LockGranted) -> dict[str, Any]:
    reply = data.reply
    return _holder(reply.token, reply.session, reply.owner, data.simple)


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


def _elected(data: Elected) -> dict[str, Any]:
    shown = _holder(data.token, data.session, data.owner, simple=False)
    shown["value"] = data.value
    return _with_meta(shown, data.meta)


def _proclaimed(data: ValueProclaimed) -> dict[str, Any]:
    return {"token": data.token, "value": data.value}


def _vacant(data: Vacant) -> dict[str, Any]:
    return {"token": data.token, "reason": data.reason}


def _claimed(data: Claimed) -> dict[str, Any]:
    return _with_meta({"slot": data.slot, "owner": data.owner}, data.meta)


def _with_meta(shown: dict[str, Any], meta: Meta | None) -> dict[str, Any]:
    if meta is not None:
        shown["meta"] = meta
    return shown


def _transaction(data: TransactionEvent) -> dict[str, Any]:
    if data.reason is None:
        return {"state": data.state, "decision": data.decision}
    return {"state": data.state, "decision": data.decision, "reason": data.reason}


def _session(data: SessionEvent) -> dict[str, Any]:
    return {"reason": data.reason}


def _version(version: int) -> dict[str, Any]:
    return {"version": version}


SIMPLE_OWNER = "simple protocol"
"""Shown in place of a value of the simple protocol: who knows it may free the lock."""

SHOWN: dict[str, Shown | None] = {
    "session.opened": Shown("sessions", SessionEvent, _session),
    "session.ended": Shown("sessions", SessionEvent, _session),
    "lock.granted": Shown("locks", LockGranted, _granted),
    "lock.all-granted": None,
    "lock.wait-ended": None,
    "lock.released": Shown("locks", LockReleased, _released),
    "election.elected": Shown("elections", Elected, _elected),
    "election.proclaimed": Shown("elections", ValueProclaimed, _proclaimed),
    "election.vacant": Shown("elections", Vacant, _vacant),
    "once.claimed": Shown("once", Claimed, _claimed),
    "ring.changed": Shown("rings", int, _version),
    "ring.settled": Shown("rings", int, _version),
    "ring.deleted": Shown("rings", int, _version),
    "transaction.begun": Shown("transactions", TransactionEvent, _transaction),
    "transaction.decided": Shown("transactions", TransactionEvent, _transaction),
    "transaction.finished": Shown("transactions", TransactionEvent, _transaction),
    "transaction.forgotten": Shown("transactions", TransactionEvent, _transaction),
    "transaction.retry": None,
    "alarm": None,
}
"""One row for each kind of event; None: it is for the gateway or the operator, not for watchers."""
