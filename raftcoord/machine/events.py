"""Events that log entries emit for waiters and watchers.

| kind | key | data |
|---|---|---|
| session.opened, session.ended | session id | `SessionEvent` |
| lock.granted | lock | `LockGranted` |
| lock.all-granted | the first lock | `AllLocksGranted` |
| lock.wait-ended | lock | `WaitEnded` |
| lock.released | lock | `LockReleased` |
| election.elected | election | `Elected` |
| election.proclaimed | election | `ValueProclaimed` |
| election.vacant | election | `Vacant`; omitted if a successor is elected immediately |
| once.claimed | name | `Claimed` |
| ring.changed, ring.deleted, ring.settled | ring | version |
| transaction.begun, .decided, .finished, .forgotten | transaction id | `TransactionEvent` |
| transaction.progress | transaction id | `TransactionEvent`; a tracked transaction has advanced |
| transaction.retry | transaction id | participant to send the pending request to now |
| alarm | the failed command or expiry | `AlarmRaised` |

Keys are strings. Events are returned in `Applied`. Those that `SHOWN` makes visible to watchers are
also kept in the change feed (`store.feed`). Lock names that begin with a control character belong
to other resources, which have their own events; their lock events are hidden.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec import Struct

from raftcoord.commands import AllGranted, Granted, Meta
from raftcoord.errors import RaftcoordError


class Event(NamedTuple):
    """One change of the state."""

    kind: str
    key: str
    data: Any


class RequestId(Struct, frozen=True, array_like=True, gc=False):
    """Id that a gateway assigned to a request. `seq` is 0 if it assigned none."""

    gateway: str
    boot: int
    seq: int


class SessionEvent(Struct, frozen=True, gc=False):
    """Start or end of a session. `reason` is opened, closed or expired."""

    reason: str


class LockGranted(Struct, frozen=True, gc=False):
    """Grant of a lock, and the requests that it completes.

    Args:
        simple: the owner is a value of the simple protocol, which suffices to release the lock.
    """

    requests: tuple[RequestId, ...]
    reply: Granted
    simple: bool = False


class AllLocksGranted(Struct, frozen=True, gc=False):
    """Grant of several locks, and the requests that it completes.

    It follows one `lock.granted` event per lock, and those list no requests.
    """

    requests: tuple[RequestId, ...]
    reply: AllGranted


class WaitEnded(Struct, frozen=True, gc=False):
    """End of a wait without a grant. The requests fail with `error`."""

    requests: tuple[RequestId, ...]
    error: RaftcoordError


class LockReleased(Struct, frozen=True, gc=False):
    """End of a grant.

    Args:
        reason: released, expired, session-gone, cancelled or forced.
        simple: as in `LockGranted`.
    """

    token: int
    session: int | None
    owner: str
    reason: str
    simple: bool = False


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


class TransactionEvent(Struct, frozen=True, gc=False):
    """State of a transaction after the entry."""

    state: str
    decision: str | None
    reason: str | None


class AlarmRaised(Struct, frozen=True, gc=False):
    """Bug that caused a rollback. `trace` is for the local log and differs between nodes."""

    index: int
    error: str
    trace: str


# Events in their API form: durations in seconds, empty fields omitted.


class Shown(NamedTuple):
    """Presentation of one kind of event to watchers.

    Args:
        collection: first segment of the event's path; its key is the rest.
        type: type of the event's data, for decoding it from the feed.
        data: converts that data to its API form.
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
"""Placeholder for a value of the simple protocol, which would let a reader release the lock."""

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
    "transaction.progress": Shown("transactions", TransactionEvent, _transaction),
    "transaction.decided": Shown("transactions", TransactionEvent, _transaction),
    "transaction.finished": Shown("transactions", TransactionEvent, _transaction),
    "transaction.forgotten": Shown("transactions", TransactionEvent, _transaction),
    "transaction.retry": None,
    "alarm": None,
}
"""One row per kind of event. None hides events that are meant for the gateway or the operator."""
