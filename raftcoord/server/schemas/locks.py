"""Response bodies for sessions, locks, elections and once slots."""

from typing import Annotated, NotRequired, TypedDict

from raftcoord.server.schemas.common import ExpiresIn, Metadata, Next
from raftcoord.shared.results import ElectionState, Holder, LockState, Owner
from raftcoord.validation.meanings import means

_Token = Annotated[int, means("the fencing token. A later grant has a higher one.")]
_Tokens = Annotated[dict[str, int], means("the fencing token of each lock, by name.")]
_Ttl = Annotated[float, means("seconds that the session lasts after each keepalive.")]
_Kind = Annotated[str, means("`locks` or `elections`.")]

# Sessions.


class SessionOpened(TypedDict):
    """A new session."""

    id: int
    ttl: _Ttl
    expires_in: ExpiresIn


class Session(TypedDict):
    """The current state of a session.

    Attributes:
        identity: the identity that opened it; absent if it was opened without access control.
    """

    id: int
    ttl: _Ttl
    expires_in: ExpiresIn
    identity: NotRequired[str]
    meta: NotRequired[Metadata]


class Sessions(TypedDict):
    """A page of sessions."""

    sessions: list[Session]
    next: Next[int]


class Revoked(TypedDict):
    """A grant that an operator released by force.

    Attributes:
        by: the operator's identity, if access control is enabled.
    """

    kind: _Kind
    name: str
    token: _Token
    by: NotRequired[str]


class KeptAlive(TypedDict):
    """The session's remaining time and its revoked grants.

    Attributes:
        revoked: the session's grants that were released by force, each for at least two TTLs.
        term: the node's Raft term. While it stays the same, so does the leader.
    """

    expires_in: ExpiresIn
    revoked: list[Revoked]
    term: NotRequired[int]


class SessionClosed(TypedDict):
    """The id of the closed session."""

    id: int


class Held(TypedDict):
    """A grant of a lock, or a term of an election."""

    name: str
    token: _Token
    owner: str


class Wait(TypedDict):
    """A place in a queue. A request for several locks has one for each lock."""

    kind: _Kind
    name: str
    owner: str


class Membership(TypedDict):
    """A member of a ring."""

    ring: str
    id: str


class Holdings(TypedDict):
    """What ends with a session.

    Attributes:
        locks: its grants, oldest first.
        elections: the elections that it leads.
        waits: the queues that it waits in.
        members: its members of rings.
        former_members: its members that have left a ring or were replaced, and still owe a handoff.
            No other member may serve their ranges until they acknowledge or the session ends.
        transactions: the ids of its undecided transactions.
        keys: the keys that are deleted with it.
        hidden: the number of further holdings that the caller may not read, or that are keys which
            are not UTF-8.
    """

    locks: list[Held]
    elections: list[Held]
    waits: list[Wait]
    members: list[Membership]
    former_members: list[Membership]
    transactions: list[int]
    keys: list[str]
    hidden: int


# Locks.


class Granted(TypedDict):
    """A granted lock.

    Attributes:
        count: how often the holder has acquired a reentrant lock without releasing it.
    """

    name: str
    token: _Token
    holder: Owner
    expires_in: ExpiresIn
    count: NotRequired[int]


class Released(TypedDict):
    """A released grant.

    Attributes:
        count: the releases that a reentrant lock still needs.
    """

    name: str
    token: _Token
    count: NotRequired[int]


class Refreshed(TypedDict):
    """A renewed lease."""

    name: str
    token: _Token
    expires_in: ExpiresIn


class Cancelled(TypedDict):
    """Whether a waiter was removed from the queue.

    Attributes:
        cancelled: false if this holder was not waiting.
    """

    name: str
    cancelled: bool


class ForceReleased(TypedDict):
    """The grants that were revoked.

    Attributes:
        tokens: the tokens of the revoked grants, at most 1,000.
        more: further grants remain; repeat the request.
    """

    name: str
    tokens: tuple[int, ...]
    more: bool


class Locks(TypedDict):
    """A page of locks."""

    locks: list[LockState]
    next: Next[str]


class Checked(TypedDict):
    """Whether the token still holds the lock and, if so, its holder.

    Attributes:
        holds: whether the grant with this token is still valid.
    """

    name: str
    token: _Token
    holds: bool
    holder: NotRequired[Holder]


class AllGranted(TypedDict):
    """Several locks granted together, with their tokens by lock name."""

    tokens: _Tokens
    holder: Owner
    expires_in: ExpiresIn


class AllReleased(TypedDict):
    """The released tokens by lock name."""

    tokens: _Tokens


# Elections.


class Elected(TypedDict):
    """The term that the candidate has won."""

    name: str
    token: _Token
    leader: Owner
    expires_in: ExpiresIn


class Led(TypedDict):
    """The name of an election and the token of the term."""

    name: str
    token: _Token


class Deposed(TypedDict):
    """A term that was ended by force.

    Attributes:
        token: the token of the ended term; null if there was no such leader.
    """

    name: str
    token: int | None


class Elections(TypedDict):
    """A page of elections."""

    elections: list[ElectionState]
    next: Next[str]


# Once.


class SlotClaimed(TypedDict):
    """A slot that the caller has claimed.

    Attributes:
        retention: seconds for which the slot is kept.
    """

    name: str
    slot: str
    owner: str
    retention: float


class Claimant(TypedDict):
    """The owner of a slot.

    Attributes:
        claimed_ago: seconds since the claim.
        expires_in: seconds until the slot is deleted.
    """

    owner: str
    claimed_ago: float
    expires_in: ExpiresIn
    meta: NotRequired[Metadata]


class Slot(TypedDict):
    """A slot; a free one has no claimant."""

    name: str
    slot: str
    claimant: Claimant | None


class SlotOfName(TypedDict):
    """An entry in a list of slots."""

    slot: str
    claimant: Claimant


class Slots(TypedDict):
    """A page of claimed slots."""

    slots: list[SlotOfName]
    next: Next[str]


class SlotName(TypedDict):
    """A name that has slots.

    Attributes:
        last: the claimed slot that sorts last, which for a schedule is its latest run. Null for
            about a minute if hundreds of the name's last slots have just expired.
    """

    name: str
    last: SlotOfName | None


class SlotNames(TypedDict):
    """A page of the names that have slots."""

    names: list[SlotName]
    next: Next[str]


# The simple protocol.


class SimpleLock(TypedDict):
    """The state of a lock in the simple protocol.

    Attributes:
        state: `locked` or `free`.
        resource: the path of the same lock under /v1.
        token: the fencing token of the grant.
        expires_in: seconds until the lock expires.
    """

    key: str
    state: str
    resource: str
    token: NotRequired[int]
    expires_in: NotRequired[ExpiresIn]
