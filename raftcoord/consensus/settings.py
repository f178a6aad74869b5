"""How a member is started, and what it says of itself."""

from dataclasses import dataclass, field
from typing import Literal

from raftcoord.consensus.raft.core import CoreSettings
from raftcoord.consensus.timing import Timing

Role = Literal["leader", "follower", "candidate", "learner"]


@dataclass(frozen=True)
class MemberAddress:
    """Where a member listens, "host:port" each."""

    peer: str
    http: str


@dataclass(frozen=True)
class NodeSettings:
    """How to start one member.

    start: "normal" takes up the data folder; "init" makes the first data of a new cluster;
        "join" starts empty and asks the members to be taken in. Where there is data already,
        all three take it up.
    host, port: where to listen for peers. secret: known to all members.
    """

    id: str
    cluster: str
    data: str
    host: str
    port: int
    secret: bytes
    members: dict[str, MemberAddress]
    start: Literal["normal", "init", "join"] = "normal"
    segment_bytes: int = 16 << 20
    core: CoreSettings = field(default_factory=CoreSettings)


@dataclass(frozen=True)
class PeerStatus:
    """A member as this node sees it.

    match: the last entry that it is known to have had. lag: entries that it is behind then. full:
        whether its disk takes no more. answers: whether it said anything within the longest
        election timeout; of a node that finds no leader, within three. All None otherwise, unless
        this node leads; match and lag also if this leader never heard how far the member is.
    level: the highest feature level it knows; None where it is not connected.
    """

    connected: bool
    voter: bool
    peer: str
    http: str
    match: int | None = None
    lag: int | None = None
    level: int | None = None
    full: bool | None = None
    answers: bool | None = None


@dataclass(frozen=True)
class NodeStatus:
    """What this node knows of itself and the cluster.

    revision: how many commands were applied. ready: it knows the leader and has what that had
        committed.
    level: the log's feature level; known: the highest that this node knows.
    timings: "sync", of the journal, and "apply", of entries in one turn.
    own: this node as a member; None where it is none, as far as it knows.
    configured: members' addresses in this node's configuration that differ from the recorded ones,
        and have for a while.
    """

    id: str
    cluster: str
    role: Role
    leader: str | None
    leader_http: str | None
    term: int
    revision: int
    commit: int
    last: int
    ready: bool
    full: bool
    time: int
    level: int
    known: int
    peers: dict[str, PeerStatus]
    counters: dict[str, int]
    timings: dict[str, Timing] = field(default_factory=dict)
    own: PeerStatus | None = None
    configured: dict[str, MemberAddress] = field(default_factory=dict)
