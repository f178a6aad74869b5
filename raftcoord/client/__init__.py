"""Python clients for raftcoord: `Client` for blocking code and `AsyncClient` for asyncio.

    with Client("a:8080,b:8080,c:8080") as client:
        with client.lock("orders/42") as grant:
            ship(token=grant.token)

Both clients have the same methods. This package exports them, the objects they return, their option
types and every error that their manual names; `raftcoord.errors` has the cluster's other errors.

The implementation, from top to bottom:

- `pollers`: work for each key of a list, on a ring.
- `sagas`: participants of sagas, as web services or as functions.
- `extensions`: what `cli`, `contrib` and `testing` need beyond the public classes.
- `sync`, `aio`: the public classes, thin wrappers around the rest.
- `core`: wires the components of one client together.
- `keeper`: the locks of blocks that outlast `close`.
- `options`, `json_values`: option types, and the validation of options and values.
- `keys`, `locks`, `rings`, `transactions`, `watches`: one feature each.
- `backlog`: the unread changes of a watch.
- `step_results`: results of steps that JSON would change, and the errors of reading them.
- `guards`: the conditions that keys and transactions share.
- `leases`, `session_ttls`: sessions, their TTLs and their renewal.
- `transport`: connections, leader discovery and retries.
- `runtime`: the background thread, the clock and process exit.
- `errors`: errors that originate in the client.
"""

from raftcoord.client.aio.client import AsyncClient
from raftcoord.client.aio.elections import AsyncElection, AsyncTerm
from raftcoord.client.aio.keys import AsyncKeys, AsyncKeyWatch, AsyncMirror
from raftcoord.client.aio.locks import AsyncAcquirable, AsyncGrant, AsyncLock
from raftcoord.client.aio.partitions import AsyncPartition
from raftcoord.client.aio.rings import AsyncMember, AsyncRing
from raftcoord.client.aio.transactions import AsyncTrackedTransaction, AsyncTransaction
from raftcoord.client.aio.watches import AsyncWatch
from raftcoord.client.errors import (
    InvalidMessage,
    LockLost,
    LockTimeout,
    Misused,
    NotOwner,
    Unavailable,
)
from raftcoord.client.guards import Guard
from raftcoord.client.keys.values import KeyChange, KeyEntry, KeyList
from raftcoord.client.options import (
    DeliveryOptions,
    Duration,
    LeadOptions,
    LockOptions,
    MemberFields,
    MemberOptions,
    RingOptions,
    StepOptions,
    TrackedOptions,
    TransactionFields,
    WaitOptions,
)
from raftcoord.client.pollers.poller import Poller
from raftcoord.client.pollers.rounds import Round
from raftcoord.client.rings.ranges import Range
from raftcoord.client.rings.serving import Serving
from raftcoord.client.runtime import logs as _logs
from raftcoord.client.sagas.functions import SagaStep, StepRefused
from raftcoord.client.sagas.messages import Message, receive
from raftcoord.client.sagas.steps import Saga
from raftcoord.client.sync.client import Client
from raftcoord.client.sync.elections import Election, Term
from raftcoord.client.sync.keys import Keys, KeyWatch, Mirror
from raftcoord.client.sync.locks import Acquirable, Grant, Lock
from raftcoord.client.sync.rings import Member, Partition, Ring
from raftcoord.client.sync.transactions import TrackedTransaction, Transaction
from raftcoord.client.sync.watches import Watch
from raftcoord.client.watches import Change
from raftcoord.errors import (
    AlreadyHeld,
    Deadlock,
    Forbidden,
    Forgotten,
    GuardFailed,
    KeyReused,
    LimitReached,
    LockHeld,
    Malformed,
    NotACounter,
    NotHolder,
    OutcomeLost,
    OutcomeUnknown,
    PreconditionFailed,
    RaftcoordError,
    RateLimited,
    RevisionForgotten,
    RingInUse,
    SessionGone,
    TransactionDecided,
    TransactionExists,
    TransactionOpen,
    Unauthenticated,
    UnknownKey,
    UnknownMember,
    UnknownRing,
    UnknownTransaction,
    UnknownVersion,
    UpgradeUnfinished,
    VoteConflict,
    VotesMissing,
    WaitCancelled,
)
from raftcoord.shared.results import (
    Attempt,
    CallbackState,
    ElectionState,
    FailureState,
    Holder,
    LockState,
    MemberState,
    ParticipantState,
    TermState,
    TransactionState,
    Waiter,
)

_logs.escape_names()

__all__ = [
    "Acquirable",
    "AlreadyHeld",
    "AsyncAcquirable",
    "AsyncClient",
    "AsyncElection",
    "AsyncGrant",
    "AsyncKeyWatch",
    "AsyncKeys",
    "AsyncLock",
    "AsyncMember",
    "AsyncMirror",
    "AsyncPartition",
    "AsyncRing",
    "AsyncTerm",
    "AsyncTrackedTransaction",
    "AsyncTransaction",
    "AsyncWatch",
    "Attempt",
    "CallbackState",
    "Change",
    "Client",
    "Deadlock",
    "DeliveryOptions",
    "Duration",
    "Election",
    "ElectionState",
    "FailureState",
    "Forbidden",
    "Forgotten",
    "Grant",
    "Guard",
    "GuardFailed",
    "Holder",
    "InvalidMessage",
    "KeyChange",
    "KeyEntry",
    "KeyList",
    "KeyReused",
    "KeyWatch",
    "Keys",
    "LeadOptions",
    "LimitReached",
    "Lock",
    "LockHeld",
    "LockLost",
    "LockOptions",
    "LockState",
    "LockTimeout",
    "Malformed",
    "Member",
    "MemberFields",
    "MemberOptions",
    "MemberState",
    "Message",
    "Mirror",
    "Misused",
    "NotACounter",
    "NotHolder",
    "NotOwner",
    "OutcomeLost",
    "OutcomeUnknown",
    "ParticipantState",
    "Partition",
    "Poller",
    "PreconditionFailed",
    "RaftcoordError",
    "Range",
    "RateLimited",
    "RevisionForgotten",
    "Ring",
    "RingInUse",
    "RingOptions",
    "Round",
    "Saga",
    "SagaStep",
    "Serving",
    "SessionGone",
    "StepOptions",
    "StepRefused",
    "Term",
    "TermState",
    "TrackedOptions",
    "TrackedTransaction",
    "Transaction",
    "TransactionDecided",
    "TransactionExists",
    "TransactionFields",
    "TransactionOpen",
    "TransactionState",
    "Unauthenticated",
    "Unavailable",
    "UnknownKey",
    "UnknownMember",
    "UnknownRing",
    "UnknownTransaction",
    "UnknownVersion",
    "UpgradeUnfinished",
    "VoteConflict",
    "VotesMissing",
    "WaitCancelled",
    "WaitOptions",
    "Waiter",
    "Watch",
    "receive",
]
