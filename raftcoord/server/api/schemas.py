"""What the API answers: each shape once, in the words of all of it. /openapi.json is made of these.

Durations are seconds. A field that may be missing says nothing where it is: there is no limit, no
session, no reason.
"""

from typing import Any, Literal, NotRequired, TypedDict

from raftcoord.commands import Decide, Guard, TransactionState, Vote
from raftcoord.commands.access import Rule

Meta = dict[str, Any]


class Problem(TypedDict):
    """An error (RFC 9457). `type` is its slug and `detail` its message; further fields depend on
    the type.
    """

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
    """The current state of a session."""

    id: int
    ttl: float
    expires_in: float
    meta: NotRequired[Meta]


class Sessions(TypedDict):
    """A page of sessions. Pass `next` as `after` to get the next page."""

    sessions: list[Session]
    next: int | None


class Revoked(TypedDict):
    """A grant that an operator released by force.

    `kind` is "locks" or "elections". `by` is the operator's identity, if access control is enabled.
    """

    kind: str
    name: str
    token: int
    by: NotRequired[str]


class KeptAlive(TypedDict):
    """The session's remaining time and its revoked grants.

    `revoked` is absent while the cluster is being upgraded.
    """

    expires_in: float
    revoked: NotRequired[list[Revoked]]


class SessionClosed(TypedDict):
    """The id of the closed session."""

    id: int


# Locks.


class Owner(TypedDict):
    """The name of a holder, and its session if it has one."""

    owner: str
    session: NotRequired[int]


class Granted(TypedDict):
    """A granted lock. `count` is the hold count of a reentrant lock."""

    name: str
    token: int
    holder: Owner
    expires_in: float
    count: NotRequired[int]


class Released(TypedDict):
    """A released grant. `count` is the remaining hold count of a reentrant lock."""

    name: str
    token: int
    count: NotRequired[int]


class Refreshed(TypedDict):
    """A renewed lease."""

    name: str
    token: int
    expires_in: float


class Cancelled(TypedDict):
    """Whether a waiter was removed from the queue."""

    name: str
    cancelled: bool


class ForceReleased(TypedDict):
    """The tokens of the revoked grants. `more` is true if further grants remain."""

    name: str
    tokens: tuple[int, ...]
    more: bool


class Holder(TypedDict):
    """A holder of a lock, with its mode and lease."""

    owner: str
    token: int
    mode: str
    expires_in: float
    held_for: float
    permits: NotRequired[int]
    session: NotRequired[int]
    meta: NotRequired[Meta]


class Lock(TypedDict):
    """The state of a lock; a free lock has no holders.

    `queue` is the number of waiters. `opens_in` is the time until a delayed lock can be acquired.
    """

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
    """Whether the token still holds the lock and, if so, its holder."""

    name: str
    token: int
    holds: bool
    holder: NotRequired[Holder]


class AllGranted(TypedDict):
    """Several locks granted together, with their tokens by lock name."""

    tokens: dict[str, int]
    holder: Owner
    expires_in: float


class AllReleased(TypedDict):
    """The released tokens by lock name."""

    tokens: dict[str, int]


# Elections.


class Elected(TypedDict):
    """The term that the candidate has won."""

    name: str
    token: int
    leader: Owner
    expires_in: float


class Led(TypedDict):
    """The name of an election and the token of the term."""

    name: str
    token: int


class Deposed(TypedDict):
    """The token of the ended term; null if there was no leader."""

    name: str
    token: int | None


class Term(TypedDict):
    """One leader's term. `ended_ago` is present once it has ended."""

    owner: str
    token: int
    elected_ago: float
    expires_in: NotRequired[float]
    ended_ago: NotRequired[float]
    session: NotRequired[int]
    meta: NotRequired[Meta]


class Election(TypedDict):
    """The state of an election.

    `last` is the previous term while there is no leader. `value_token` identifies the term that set
    the value.
    """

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
    """A slot that the caller has claimed."""

    name: str
    slot: str
    owner: str
    retention: float


class Claimant(TypedDict):
    """The owner of a slot."""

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
    """An entry in a list of slots."""

    slot: str
    claimant: Claimant


class Slots(TypedDict):
    """A page of claimed slots."""

    slots: list[SlotOfName]
    next: str | None


# Rings.

State = Literal["advice", "settled", "moving"]
"""Whether a member owns a key exclusively: never (advice), now (settled) or not yet (moving)."""


class RingChanged(TypedDict):
    """The ring's version after the request, and whether the request changed the ring."""

    name: str
    version: int
    changed: bool


class RingVersion(TypedDict):
    """The name and version of a ring."""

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
    """The members responsible for a key.

    In a ring with handoff, `token` and `session` identify the member that may serve the key.
    """

    members: list[str]
    version: int
    state: State
    token: NotRequired[int | None]
    session: NotRequired[int | None]


class Server(TypedDict, total=False):
    """The token and session of the member that may serve a key."""

    token: int | None
    session: int | None


class Places(TypedDict):
    """The members responsible for each key, and the serving member of each settled key."""

    members: dict[str, list[str]]
    version: int
    state: State
    settled: NotRequired[dict[str, Server]]


class Range(TypedDict):
    """The hexadecimal positions from `first` to `last`. `share` is their fraction of the ring."""

    first: str
    last: str
    share: float
    token: NotRequired[int]
    settled: NotRequired[bool]


class Ranges(TypedDict):
    """A page of the ranges that a member owns."""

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
    """The fraction of a ring that a member owns."""

    id: str
    share: float


class Shares(TypedDict):
    """Each member's share of a ring.

    `around` lists the owners of evenly spaced positions, as indexes into `members`.
    """

    name: str
    version: int
    members: list[Share]
    around: list[int]


# Transactions.


class Decided(TypedDict):
    """The state and decision of a transaction. `guard` is the guard that failed, if any."""

    id: int
    state: TransactionState
    decision: Vote | None
    reason: NotRequired[str]
    guard: NotRequired[Guard]


class Callback(TypedDict):
    """A pending notification of a participant."""

    url: str
    attempts: int
    next_in: float
    error: str | None


class Participant(TypedDict):
    """A participant's vote and acknowledgement."""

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
    """The node's name, cluster and version, with links to the main routes."""

    node: str
    cluster: str
    leader: str | None
    version: str
    see: dict[str, str]


class Alive(TypedDict):
    """A passed health check."""

    status: str


class Peer(TypedDict):
    """Another member as this node sees it. A field is null if only the leader knows it."""

    connected: bool
    voter: bool
    peer: str
    http: str
    match: int | None
    lag: int | None
    knows_level: int | None


class Alarm(TypedDict):
    """An internal error whose effects were rolled back. `index` identifies the log entry."""

    index: int
    what: str
    error: str


class Ancestor(TypedDict):
    """A cluster from whose backup this cluster was restored."""

    cluster: str
    last_transaction: int


class Status(TypedDict):
    """The state of this node and its view of the cluster.

    `cut_off` is true if the node cannot reach a majority of the voters. The others may then have a
    leader, and this view may be out of date.
    """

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
    """A member of the cluster. A field is null if this node cannot know it; query the leader."""

    id: str
    role: str | None
    voter: bool
    connected: bool
    lag: int | None
    knows_level: int | None
    peer: str
    http: str


class Cluster(TypedDict):
    """The members and problems of the cluster, as `node` sees them.

    `cut_off` is true if the node cannot reach a majority of the voters, and so does not know
    whether the others have a leader.
    """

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
    """The id of the removed member."""

    id: str


class Transferred(TypedDict):
    """The new leader."""

    leader: str
    term: int


# Access.


class Access(TypedDict):
    """The caller's identity and permissions.

    Without access control, `identity` is null and everything is allowed.
    """

    begun: bool
    identity: str | None
    rules: list[Rule]


class CredentialGiven(TypedDict):
    """A new credential, shown only this once. The text before the dot is its public part."""

    identity: str
    credential: str


class AccessChanged(TypedDict):
    """The name of the changed identity or role."""

    name: str


class Identity(TypedDict):
    """An identity, with its roles and the public parts of its credentials."""

    name: str
    roles: list[str]
    credentials: list[str]


class Identities(TypedDict):
    """A page of identities. Pass `next` as `after` to get the next page."""

    identities: list[Identity]
    next: str | None


class Role(TypedDict):
    """A role and its permissions."""

    name: str
    rules: list[Rule]


class Roles(TypedDict):
    """A page of roles. Pass `next` as `after` to get the next page."""

    roles: list[Role]
    next: str | None


# The simple protocol.


class SimpleLock(TypedDict):
    """The state of a lock in the simple protocol."""

    key: str
    state: str
    resource: str
    token: NotRequired[int]
    expires_in: NotRequired[float]


class SimpleTransaction(TypedDict):
    """The state of a transaction in the simple protocol."""

    key: str
    state: str
    transaction: int
    resource: str
