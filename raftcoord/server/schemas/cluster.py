"""Response bodies for the node, the cluster and access control."""

from typing import Annotated, TypedDict

from raftcoord.commands.access import Rule
from raftcoord.server.schemas.common import Next
from raftcoord.validation.meanings import means

_Node = Annotated[str, means("the id of the node that responds.")]
_Origin = Annotated[
    int | None, means("a number that tells clusters of the same name apart; null if unknown.")
]
_Leader = Annotated[str | None, means("the id of the leader; null if this node knows none.")]
_LeaderHttp = Annotated[str | None, means("the leader's address for clients.")]
_Term = Annotated[int, means("Raft's term, which rises with each election.")]
_Level = Annotated[int, means("the feature level that the cluster runs at.")]
_CutOff = Annotated[
    bool,
    means(
        "the node cannot reach a majority of the voters. The others may have a leader, and this"
        " view may be out of date."
    ),
]
_Connected = Annotated[bool, means("whether this node has a connection to it.")]
_Voter = Annotated[bool, means("false for a learner, which does not count towards a majority.")]
_PeerAddress = Annotated[str, means("its address for other members.")]
_HttpAddress = Annotated[str, means("its address for clients.")]
_Lag = Annotated[
    int | None, means("log entries between its last known position and the leader's, if known.")
]
_KnownLevel = Annotated[int | None, means("the highest feature level that it supports, if known.")]

# Node and cluster.


class Welcome(TypedDict):
    """The node's name, cluster and version, with links to the main routes.

    Attributes:
        version: the node's version of raftcoord.
        see: the main routes, with a description of each.
    """

    node: _Node
    cluster: str
    leader: _Leader
    version: str
    see: dict[str, str]


class Alive(TypedDict):
    """A passed health check.

    Attributes:
        status: `live` or `ready`.
    """

    status: str


class Peer(TypedDict):
    """Another member as this node sees it. A field is null if only the leader knows it.

    Attributes:
        match: the index of the last log entry that it is known to have.
    """

    connected: _Connected
    voter: _Voter
    peer: _PeerAddress
    http: _HttpAddress
    match: int | None
    lag: _Lag
    knows_level: _KnownLevel


class Alarm(TypedDict):
    """An internal error that was rolled back.

    Attributes:
        index: the index of the log entry that caused it.
        what: the command or timer that failed.
        error: the exception.
    """

    index: int
    what: str
    error: str


class Ancestor(TypedDict):
    """An earlier cluster that this one was restored from.

    Attributes:
        last_transaction: the highest transaction id that it may have issued.
    """

    cluster: str
    last_transaction: int


class StandIn(TypedDict, total=False):
    """The part of a status that only a `MemoryCluster` has."""

    stands_in_for: Annotated[
        str, means("only from a `MemoryCluster`: the RAFTCOORD_CLUSTER_NAME of its process.")
    ]


class Status(StandIn):
    """The state of this node and its view of the cluster.

    Attributes:
        role: `leader`, `follower`, `candidate` or `learner`.
        revision: the number of commands that it has applied.
        commit: the index of the last log entry that it knows to be committed.
        last: the index of the last entry in its log.
        ready: whether it knows the leader and has caught up with it.
        full: whether its disk is full.
        sync_seconds: the longest of its journal's last two syncs and the pending one.
        ancestors: the clusters that this one was restored from.
        clock: cluster time in seconds, in which leases are measured.
        knows_level: the highest feature level that this node supports.
        peers: the other members, by id.
        counters: counts of consensus events since the node started, for diagnosis.
        alarms: internal errors of the state machine.
        damaged: whether it has a damaged file that it has not replaced yet.
        standbys: the number of idle connections that clients keep here for a failover.
    """

    node: _Node
    cluster: str
    origin: _Origin
    role: str
    cut_off: _CutOff
    leader: _Leader
    leader_http: _LeaderHttp
    term: _Term
    revision: int
    commit: int
    last: int
    ready: bool
    full: bool
    ancestors: list[Ancestor]
    clock: float
    level: _Level
    knows_level: int
    peers: dict[str, Peer]
    counters: dict[str, int]
    alarms: list[Alarm]
    sync_seconds: float
    damaged: bool
    standbys: int


class ClusterMember(TypedDict):
    """A member of the cluster. A field is null if this node cannot know it; query the leader.

    Attributes:
        role: `leader`, `follower`, `candidate` or `learner`; null if it is not connected.
        sync_seconds: the recent duration of a sync of its journal.
        version: its version of raftcoord; null if it is not connected.
    """

    id: str
    role: str | None
    voter: _Voter
    connected: _Connected
    lag: _Lag
    knows_level: _KnownLevel
    peer: _PeerAddress
    http: _HttpAddress
    sync_seconds: float | None
    version: str | None


class HealthRecord(TypedDict):
    """A problem or a warning. Records with the same code and subject report the same one.

    Attributes:
        code: its kind, such as `disk-full`.
        subject: the names in the text, such as `node`; `(hidden)` if the caller may not read one.
        figures: the numbers in the text, such as `seconds`.
        text: an English sentence, whose wording can change.
    """

    code: str
    subject: dict[str, str]
    figures: dict[str, float]
    text: str


class HealthReport(TypedDict):
    """Problems and warnings, as sentences and as records."""

    problems: Annotated[list[str], means("one sentence for each problem; empty if all is well.")]
    warnings: Annotated[list[str], means("advice that is no problem, such as to set a budget.")]
    problem_records: Annotated[list[HealthRecord], means("`problems` with their codes.")]
    warning_records: Annotated[list[HealthRecord], means("`warnings` with their codes.")]


class Cluster(HealthReport, StandIn):
    """The members and problems of the cluster, as `node` sees them.

    Attributes:
        tolerated_failures: the number of voters that can still fail without stopping writes;
            negative if a majority is missing.
    """

    cluster: str
    origin: _Origin
    node: _Node
    cut_off: _CutOff
    leader: _Leader
    leader_http: _LeaderHttp
    term: _Term
    level: _Level
    members: list[ClusterMember]
    tolerated_failures: int


class BackupRecorded(TypedDict):
    """A recorded backup.

    Attributes:
        time: the Unix time that is now on record for the last backup, in seconds.
    """

    time: float


class MemberRemoved(TypedDict):
    """The id of the removed member."""

    id: str


class Transferred(TypedDict):
    """The new leader."""

    leader: str
    term: _Term


# Access control.


class CredentialTimes(TypedDict):
    """The age and lifetime of a credential.

    Attributes:
        id: its public part.
        created: the time of its creation (RFC 3339); null if a release before 0.3.0 created it.
        expires_in: seconds that it has left; null if it never expires. 0 means that it has expired
            on this node's clock, and awaits its deletion.
        intended_end: its creation plus its lifetime (RFC 3339); null if it never expires.
    """

    id: str
    created: str | None
    expires_in: float | None
    intended_end: str | None


class Access(TypedDict):
    """The caller's identity and permissions.

    Attributes:
        begun: whether access control is on. If not, everything is allowed.
        identity: the caller's identity; null without access control.
        rules: the rules of all its roles.
        credential: the credential of this request; null if there is none, or for the operator's.
    """

    begun: bool
    identity: str | None
    rules: list[Rule]
    credential: CredentialTimes | None


class CredentialGiven(TypedDict):
    """A new credential, shown only this once.

    Attributes:
        credential: the secret to send as `Authorization: Bearer …`. The text before the dot is its
            public part.
    """

    identity: str
    credential: str


class AccessChanged(TypedDict):
    """The name of the changed identity or role."""

    name: str


class Identity(TypedDict):
    """An identity and its roles.

    Attributes:
        credentials: the public parts of its credentials.
        credential_times: their times, in the same order.
    """

    name: str
    roles: list[str]
    credentials: list[str]
    credential_times: list[CredentialTimes]


class Identities(TypedDict):
    """A page of identities."""

    identities: list[Identity]
    next: Next[str]


class Role(TypedDict):
    """A role and its permissions."""

    name: str
    rules: list[Rule]


class Roles(TypedDict):
    """A page of roles."""

    roles: list[Role]
    next: Next[str]
