"""What the API answers: each shape once, in the words of all of it. /openapi.json is made of these.

Durations are seconds. A field that may be missing says nothing where it is: there is no limit, no
session, no reason.
"""

from typing import Any, Literal, NotRequired, TypedDict

from raftcoord.commands import Decide, Guard, TransactionState, Vote
from raftcoord.commands.access import Rule

Meta = dict[str, Any]


class Problem(TypedDict):
    """An error (RFC 9457): `type` is its slug, `detail` a sentence; other fields come with each."""

    type: str
    title: str
    status: int
    detail: str


# Sessions.


class SessionOpened(TypedDict):
    """A new session."""

    id: int
    ttl: float


class Session(TypedDict):
    """A session as it stands."""

    id: int
    ttl: float
    expires_in: float
    meta: NotRequired[Meta]


class Sessions(TypedDict):
    """A page of sessions; `next` is the `after` of the following one."""

    sessions: list[Session]
    next: int | None


class Revoked(TypedDict):
    """A grant that an operator released by force. kind: locks or elections. by: the operator's
    identity, if the cluster requires credentials."""

    kind: str
    name: str
    token: int
    by: NotRequired[str]


class KeptAlive(TypedDict):
    """The time that the session has left, and its revoked grants. `revoked` is missing while the
    cluster is being upgraded."""

    expires_in: float
    revoked: NotRequired[list[Revoked]]


class SessionClosed(TypedDict):
    """Which one."""

    id: int


# Locks.


class Owner(TypedDict):
    """A holder by its name, and the session that it holds by."""

    owner: str
    session: NotRequired[int]


class Granted(TypedDict):
    """A grant. count: how often the holder has it, where it is reentrant."""

    name: str
    token: int
    holder: Owner
    expires_in: float
    count: NotRequired[int]


class Released(TypedDict):
    """A grant that is given back. count: how often the holder has it still."""

    name: str
    token: int
    count: NotRequired[int]


class Refreshed(TypedDict):
    """A lease that begins anew."""

    name: str
    token: int
    expires_in: float


class Cancelled(TypedDict):
    """Whether somebody waited, and does not any more."""

    name: str
    cancelled: bool


class ForceReleased(TypedDict):
    """The grants that were taken. more: there are others still."""

    name: str
    tokens: tuple[int, ...]
    more: bool


class Holder(TypedDict):
    """Who has a lock, how, and for how long."""

    owner: str
    token: int
    mode: str
    expires_in: float
    held_for: float
    permits: NotRequired[int]
    session: NotRequired[int]
    meta: NotRequired[Meta]


class Lock(TypedDict):
    """A lock; a free one has no holders. queue: how many wait. opens_in: closed for so long."""

    name: str
    holders: list[Holder]
    queue: int
    taken: NotRequired[int]
    limit: NotRequired[int]
    opens_in: NotRequired[float]


class Locks(TypedDict):
    """A page of locks."""

    locks: list[Lock]
    next: str | None


class Checked(TypedDict):
    """Whether the grant holds, and whose it is."""

    name: str
    token: int
    holds: bool
    holder: NotRequired[Holder]


class AllGranted(TypedDict):
    """Several locks at once: name → token."""

    tokens: dict[str, int]
    holder: Owner
    expires_in: float


class AllReleased(TypedDict):
    """Name → token."""

    tokens: dict[str, int]


# Elections.


class Elected(TypedDict):
    """Who asked leads."""

    name: str
    token: int
    leader: Owner
    expires_in: float


class Led(TypedDict):
    """A term by its token."""

    name: str
    token: int


class Deposed(TypedDict):
    """The term that ended; None where nobody led."""

    name: str
    token: int | None


class Term(TypedDict):
    """Somebody's time as leader. ended_ago: where it is over."""

    owner: str
    token: int
    elected_ago: float
    expires_in: NotRequired[float]
    ended_ago: NotRequired[float]
    session: NotRequired[int]
    meta: NotRequired[Meta]


class Election(TypedDict):
    """An election. last: who led, while nobody leads. value_token: the term that set the value."""

    name: str
    leader: Term | None
    last: Term | None
    value: Any
    value_token: int | None
    value_ago: float | None
    queue: int


class Elections(TypedDict):
    """A page of elections."""

    elections: list[Election]
    next: str | None


# Once.


class SlotClaimed(TypedDict):
    """The slot is the caller's."""

    name: str
    slot: str
    owner: str
    retention: float


class Claimant(TypedDict):
    """Whose a slot is."""

    owner: str
    claimed_ago: float
    expires_in: float
    meta: NotRequired[Meta]


class Slot(TypedDict):
    """A slot; a free one has no claimant."""

    name: str
    slot: str
    claimant: Claimant | None


class SlotOfName(TypedDict):
    """A slot in the list of its name."""

    slot: str
    claimant: Claimant


class Slots(TypedDict):
    """A page of slots that are taken."""

    slots: list[SlotOfName]
    next: str | None


# Rings.

State = Literal["advice", "settled", "moving"]
"""Whether a key's member excludes others: never, by now, or not yet."""


class RingChanged(TypedDict):
    """The version that a request led to, or found."""

    name: str
    version: int
    changed: bool


class RingVersion(TypedDict):
    """A ring by its version."""

    name: str
    version: int


class Member(TypedDict):
    """A member of a ring."""

    id: str
    weight: float
    state: str
    address: NotRequired[str]
    zone: NotRequired[str]
    session: NotRequired[int]
    meta: NotRequired[Meta]


class Ring(TypedDict):
    """One version of a ring."""

    name: str
    version: int
    virtual_nodes: int
    replicas: int
    hash: str
    handoff: bool
    members: list[Member]


class Rings(TypedDict):
    """A page of rings."""

    rings: list[RingVersion]
    next: str | None


class Place(TypedDict):
    """Whose a key is. token, session: of who may serve it, where the ring hands over."""

    members: list[str]
    version: int
    state: State
    token: NotRequired[int | None]
    session: NotRequired[int | None]


class Server(TypedDict, total=False):
    """Who may serve a key."""

    token: int | None
    session: int | None


class Places(TypedDict):
    """Key → its members; and who may serve those that are settled."""

    members: dict[str, list[str]]
    version: int
    state: State
    settled: NotRequired[dict[str, Server]]


class Range(TypedDict):
    """Positions from `first` to `last`, hexadecimal; `share` of the ring."""

    first: str
    last: str
    share: float
    token: NotRequired[int]
    settled: NotRequired[bool]


class Ranges(TypedDict):
    """What belongs to a member."""

    member: str
    version: int
    share: float
    ranges: list[Range]
    next: str | None


Move = TypedDict(
    "Move", {"first": str, "last": str, "share": float, "from": str | None, "to": str | None}
)
Plan = TypedDict(
    "Plan", {"from": int, "to": int, "share": float, "ranges": list[Move], "next": str | None}
)


class Share(TypedDict):
    """How much of a ring belongs to a member."""

    id: str
    share: float


class Shares(TypedDict):
    """Who has how much. around: whose the positions are that divide the ring evenly, as places in
    `members`."""

    name: str
    version: int
    members: list[Share]
    around: list[int]


# Transactions.


class Decided(TypedDict):
    """Where a transaction stands. guard: the one that failed."""

    id: int
    state: TransactionState
    decision: Vote | None
    reason: NotRequired[str]
    guard: NotRequired[Guard]


class Callback(TypedDict):
    """What a participant is still to be told."""

    url: str
    attempts: int
    next_in: float
    error: str | None


class Participant(TypedDict):
    """What a participant said."""

    vote: Vote | None
    acked: bool
    callback: NotRequired[Callback]


class Transaction(TypedDict):
    """A transaction."""

    id: int
    state: TransactionState
    decision: Vote | None
    decide: Decide
    participants: dict[str, Participant]
    reason: NotRequired[str]
    key: NotRequired[str]
    guards: NotRequired[list[Guard]]
    guard: NotRequired[Guard]
    expires_in: NotRequired[float]
    session: NotRequired[int]
    meta: NotRequired[Meta]


class Transactions(TypedDict):
    """A page of transactions."""

    transactions: list[Transaction]
    next: int | None


# The node.


class Welcome(TypedDict):
    """Who this is, and where to go on."""

    node: str
    cluster: str
    leader: str | None
    version: str
    see: dict[str, str]


class Alive(TypedDict):
    """It is."""

    status: str


class Peer(TypedDict):
    """Another member as this node sees it; None where only the leader would know."""

    connected: bool
    voter: bool
    peer: str
    http: str
    match: int | None
    lag: int | None
    knows_level: int | None


class Alarm(TypedDict):
    """A bug that was met and undone. index: of the log entry."""

    index: int
    what: str
    error: str


class Ancestor(TypedDict):
    """A cluster whose backup this one began with."""

    cluster: str
    last_transaction: int


class Status(TypedDict):
    """The state of this node and its view of the cluster. cut_off: it hears no majority of the
    voters; the others may have a leader, and this view may be out of date."""

    node: str
    cluster: str
    role: str
    cut_off: bool
    leader: str | None
    leader_http: str | None
    term: int
    revision: int
    commit: int
    last: int
    ready: bool
    full: bool
    ancestors: list[Ancestor]
    clock: float
    level: int
    knows_level: int
    peers: dict[str, Peer]
    counters: dict[str, int]
    alarms: list[Alarm]


class ClusterMember(TypedDict):
    """A member of the cluster. None: the node that was asked cannot know; ask the leader."""

    id: str
    role: str | None
    voter: bool
    connected: bool
    lag: int | None
    knows_level: int | None
    peer: str
    http: str


class Cluster(TypedDict):
    """The members, and problems in sentences, as `node` sees them. cut_off: it hears no majority of
    the voters, and cannot tell whether the others have a leader."""

    cluster: str
    node: str
    cut_off: bool
    leader: str | None
    leader_http: str | None
    term: int
    level: int
    members: list[ClusterMember]
    problems: list[str]


class MemberRemoved(TypedDict):
    """Who is no member any more."""

    id: str


class Transferred(TypedDict):
    """The new leader."""

    leader: str
    term: int


# Access.


class Access(TypedDict):
    """What who asks may do; everything, and by no name, where nobody is asked who he is."""

    begun: bool
    identity: str | None
    rules: list[Rule]


class CredentialGiven(TypedDict):
    """A credential, shown this once. What stands before its point is its public part."""

    identity: str
    credential: str


class AccessChanged(TypedDict):
    """What was changed."""

    name: str


class Identity(TypedDict):
    """An identity; credentials: the public parts of those that stand for it."""

    name: str
    roles: list[str]
    credentials: list[str]


class Identities(TypedDict):
    """A page of identities; `next` is the `after` of the following one."""

    identities: list[Identity]
    next: str | None


class Role(TypedDict):
    """A role, and what it may do."""

    name: str
    rules: list[Rule]


class Roles(TypedDict):
    """A page of roles; `next` is the `after` of the following one."""

    roles: list[Role]
    next: str | None


# The simple protocol.


class SimpleLock(TypedDict):
    """A lock by its key."""

    key: str
    state: str
    resource: str
    token: NotRequired[int]
    expires_in: NotRequired[float]


class SimpleTransaction(TypedDict):
    """A transaction by its key."""

    key: str
    state: str
    transaction: int
    resource: str
