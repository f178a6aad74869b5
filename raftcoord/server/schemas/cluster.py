"""Response bodies for the node, the cluster and access control."""

from typing import TypedDict

from raftcoord.commands.access import Rule

# Node and cluster.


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
    """An internal error that was rolled back. `index` identifies the log entry."""

    index: int
    what: str
    error: str


class Ancestor(TypedDict):
    """An earlier cluster that this one was restored from."""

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
    whether the others have a leader. `tolerated_failures` is the number of voters that can still
    fail without stopping writes; it is negative if a majority is missing. `warnings` are advice for
    a healthy cluster.
    """

    cluster: str
    node: str
    cut_off: bool
    leader: str | None
    leader_http: str | None
    term: int
    level: int
    members: list[ClusterMember]
    tolerated_failures: int
    problems: list[str]
    warnings: list[str]


class BackupRecorded(TypedDict):
    """The Unix time that is now on record for the last backup."""

    time: float


class MemberRemoved(TypedDict):
    """The id of the removed member."""

    id: str


class Transferred(TypedDict):
    """The new leader."""

    leader: str
    term: int


# Access control.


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
