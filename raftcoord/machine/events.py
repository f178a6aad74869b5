"""Events that log entries emit for waiters and watchers.

Each resource declares its kinds of events on a `Collection`. Events are returned in `Applied`, and
those that watchers see are also kept in the change feed (`store.feed`). Keys that begin with a
control character are internal, such as the locks of elections, and their events are hidden.

The types below are the data of the events that the server acts on.
"""

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from msgspec import Raw, Struct, msgpack

from raftcoord.commands import AllGranted, Granted
from raftcoord.errors import RaftcoordError
from raftcoord.shared.kinds import Kind

FIRST_PUBLIC_KEY = " "
"""Keys that sort before this begin with a control character, and are internal."""


class Event(Struct, frozen=True, array_like=True, gc=False):
    """One change of the state. It unpacks like a NamedTuple, but is cheaper to build."""

    kind: str
    key: str
    data: Any

    def __iter__(self) -> Iterator[Any]:
        return iter((self.kind, self.key, self.data))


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


class TransactionEvent(Struct, frozen=True, omit_defaults=True, gc=False):
    """State of a transaction after the entry.

    Args:
        name: decides which watchers see the event; empty below level `TRANSACTION_PREFIXES`.
    """

    state: str
    decision: str | None
    reason: str | None
    name: str = ""


class AlarmRaised(Struct, frozen=True, gc=False):
    """Bug that caused a rollback. `trace` is for the local log and differs between nodes."""

    index: int
    error: str
    trace: str


Present = Callable[[Any], dict[str, Any]]
"""Converts the data of an event to its API form: durations in seconds, empty fields omitted."""


class Shown(NamedTuple):
    """Presentation of one kind of event to watchers.

    Args:
        collection: first segment of the event's path; its key is the rest.
        decode: decodes the event's data from the feed.
    """

    collection: str
    decode: Callable[[Raw], Any]
    data: Present


SHOWN: dict[str, Shown | None] = {"alarm": None}
"""All kinds of events. None hides those that are meant for the gateway or the operator."""

COLLECTIONS: dict[str, "Collection"] = {}
"""All collections, by name."""


class Collection:
    """Locks, rings or another kind of resource, as callers read and watch it.

    Args:
        name: first segment of their paths, and the kind of the permission to read them.
        has_names: a permission can be limited to a prefix of their names. Otherwise they have ids.
    """

    def __init__(self, name: Kind, *, has_names: bool) -> None:
        self.name = name
        self.has_names = has_names
        COLLECTIONS[name] = self

    def shows(self, data: type, *kinds: str) -> Callable[[Present], Present]:
        """Declare events with this type of data. The decorated function returns their API form."""

        def declare(present: Present) -> Present:
            shown = Shown(self.name, msgpack.Decoder(data).decode, present)
            SHOWN.update(dict.fromkeys(kinds, shown))
            return present

        return declare

    def hides(self, *kinds: str) -> None:
        """Declare events that watchers do not see."""
        SHOWN.update(dict.fromkeys(kinds))
