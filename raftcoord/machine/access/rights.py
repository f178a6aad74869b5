"""What each command needs: a verb on a kind of resource, and on which of them.

What is not listed needs everything.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

from raftcoord.commands import (
    AcknowledgeRing,
    AcknowledgeTransaction,
    AcquireLock,
    AcquireLocks,
    AdvanceClock,
    BeginTransaction,
    CancelAcquire,
    CancelWait,
    ClaimSlot,
    CloseSession,
    Command,
    CommitTransaction,
    DeleteRing,
    ForceRelease,
    ForgetTransaction,
    JoinRing,
    KeepAlive,
    LeaveRing,
    NoteCallbacks,
    OpenSession,
    ProclaimValue,
    PutRing,
    RaiseLevel,
    RefreshLock,
    ReleaseLock,
    ReleaseLocks,
    RetryCallbacks,
    RollbackTransaction,
    SimpleCommit,
    SimpleLock,
    SimplePrepare,
    SimpleRollback,
    SimpleUnlock,
    VoteTransaction,
)
from raftcoord.commands.access import Kind, Verb
from raftcoord.commands.locks import ELECTION_PREFIX

OF_NODES: Final = (AdvanceClock, RaiseLevel, NoteCallbacks, CancelAcquire)
"""What nodes say by themselves; no request of a caller is one of these."""


class Need(NamedTuple):
    """name: empty where the kind has no names, or all are meant."""

    verb: Verb
    kind: Kind
    name: str = ""


def needed(command: Command) -> Iterable[Need]:
    """All that a caller must be allowed to, to send this."""
    needs = _NEEDED.get(type(command))
    return (Need("admin", "*"),) if needs is None else needs(command)


def of_lock(verb: Verb, name: str) -> Need:
    """What is needed of a lock; those of elections have a kind of their own."""
    if name.startswith(ELECTION_PREFIX):
        return Need(verb, "elections", name.removeprefix(ELECTION_PREFIX))
    return Need(verb, "locks", name)


def _begin(command: BeginTransaction) -> Iterable[Need]:
    yield Need("write", "transactions")
    for guard in command.guards:  # whether one holds is told; `access` looks at sessions
        if guard.lock is not None:
            yield Need("read", "locks", guard.lock)
        if guard.ring is not None:
            yield Need("read", "rings", guard.ring)


def _always(*needs: Need) -> Callable[[Any], Iterable[Need]]:
    return lambda command: needs


_ONE_LOCK = (AcquireLock, ReleaseLock, RefreshLock, CancelWait)
_RING = (JoinRing, LeaveRing, AcknowledgeRing)
_DEAL = (
    VoteTransaction,
    CommitTransaction,
    RollbackTransaction,
    AcknowledgeTransaction,
    RetryCallbacks,
)
_SIMPLE_DEAL = (SimplePrepare, SimpleCommit, SimpleRollback)

_NEEDED: Final[dict[type, Callable[[Any], Iterable[Need]]]] = {
    # A session is its identity's own, and by itself gives nothing.
    **dict.fromkeys((OpenSession, KeepAlive, CloseSession), _always()),
    **dict.fromkeys(_ONE_LOCK, lambda command: (of_lock("write", command.name),)),
    AcquireLocks: lambda command: [of_lock("write", name) for name in command.names],
    ReleaseLocks: lambda command: [of_lock("write", name) for name in command.tokens],
    ForceRelease: lambda command: (of_lock("admin", command.name),),
    ProclaimValue: lambda command: (Need("write", "elections", command.name),),
    ClaimSlot: lambda command: (Need("write", "once", command.name),),
    **dict.fromkeys((PutRing, DeleteRing), lambda command: (Need("write", "rings", command.name),)),
    **dict.fromkeys(_RING, lambda command: (Need("write", "rings", command.ring),)),
    BeginTransaction: _begin,
    **dict.fromkeys(_DEAL, _always(Need("write", "transactions"))),
    ForgetTransaction: _always(Need("admin", "transactions")),
    SimpleLock: lambda command: (Need("write", "locks", command.key),),
    SimpleUnlock: lambda command: (Need("write", "locks", command.key),),
    **dict.fromkeys(_SIMPLE_DEAL, lambda command: (Need("write", "transactions", command.key),)),
}
