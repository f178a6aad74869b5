"""Settings of one member."""

from dataclasses import dataclass, field
from typing import Literal

from raftcoord.consensus.raft.core import CoreSettings
from raftcoord.consensus.timing import Timing

Role = Literal["leader", "follower", "candidate", "learner"]


@dataclass(frozen=True)
class MemberAddress:
    """A member's addresses for peers and for clients, each as "host:port"."""

    peer: str
    http: str


@dataclass(frozen=True)
class NodeSettings:
    """Settings for starting one member.

    Attributes:
        host: address on which to listen for peers.
        port: port on which to listen for peers.
        secret: key shared by all members.
        start: "normal" requires existing data, "init" creates the data of a new cluster, and "join"
            starts empty and requests membership. All three use existing data if there is any.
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
    """A member as this node sees it. In general only the leader knows match, lag, full and answers.

    Attributes:
        match: last index that the member is known to have had; None if unknown.
        lag: entries between `match` and the end of the leader's log; None if unknown.
        level: highest feature level that it supports; None if it is not connected.
        full: whether its disk is full.
        answers: whether it responded within `election_max`. A node without a leader reports this
            too, over three such timeouts.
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
    """A node's view of itself and the cluster.

    Attributes:
        revision: number of commands applied.
        ready: whether it knows the leader and has caught up with its commit index.
        level: the log's feature level.
        known: highest feature level that this node supports.
        timings: durations of journal syncs ("sync") and of applying in one turn ("apply").
        own: this node as a member; None if it is not in its own current configuration.
        configured: addresses in the configuration file that have differed from the log's for a
            while.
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
