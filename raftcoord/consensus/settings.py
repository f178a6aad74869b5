"""Settings of one member."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Literal

from raftcoord.consensus.rules.levels import Features

Start = Literal["normal", "init", "join", "auto"]


@dataclass(frozen=True)
class MemberAddress:
    """A member's addresses for peers and for clients, each as "host:port"."""

    peer: str
    http: str


@dataclass(frozen=True)
class CoreSettings:
    """Raft's tuning parameters and callbacks. Times are in seconds.

    Attributes:
        heartbeat: interval between heartbeats.
        election_min: shortest election timeout. A follower campaigns after a random timeout without
            contact from a leader.
        election_max: longest election timeout. A leader steps down if no quorum responds for this
            long.
        stagger: delay between followers' campaigns after the leader's connection closes.
        batch: bytes per append.
        window: unacknowledged appends allowed per follower.
        backlog: uncommitted entries at which proposals are rejected.
        backlog_bytes: the same limit in bytes. Priority proposals may use twice as much.
        deferral: how long appends to followers outside the quorum may wait (`raft.deferral`); 0
            disables deferral.
        trailing_entries: entries kept before the last snapshot, for lagging followers.
        snapshot_bytes: log growth that triggers a snapshot, unless the last one is larger.
        promote_within: entries by which a learner may lag when it is promoted.
        transfer_timeout: how long a leadership transfer may pause writes.
        forward_timeout: how long a follower waits for the response to a forwarded proposal.
        advance: builds the command that only advances the clock, given the leader's term.
        features: the feature levels of commands; None disables level checks.
        version: the version of raftcoord that this node announces to its peers; empty for none.
        founding: builds a cluster's first command, given a random number below 2^48.
        founding_number: given the machine, returns the number below 2^44 - 2 that its cluster's
            first command has drawn, or None. The payload is that of the first entry if the machine
            has not applied it yet, and otherwise empty.
        may_free_space: returns whether a payload is accepted although the disks are full.
        slow: duration at which an operation is logged as slow; 0 disables this.
        name: returns the request name of a payload, for log lines.
        carried: called for each marked proposal that this leader appended and applied, with its
            mark, seconds until appended, seconds until applied, and revision.
    """

    heartbeat: float = 0.05
    election_min: float = 0.4
    election_max: float = 0.7
    stagger: float = 0.03
    batch: int = 256 << 10
    window: int = 16
    backlog: int = 100_000
    backlog_bytes: int = 64 << 20
    deferral: float = 0.0
    trailing_entries: int = 10_000
    snapshot_bytes: int = 8 << 20
    promote_within: int = 1_000
    transfer_timeout: float = 1.0
    forward_timeout: float = 2.0
    advance: Callable[[int], bytes] | None = None
    features: Features | None = None
    version: str = ""
    founding: Callable[[int], bytes] | None = None
    founding_number: Callable[[Any, bytes], int | None] | None = None
    may_free_space: Callable[[bytes], bool] = lambda _: False
    slow: float = 0.0
    name: Callable[[bytes], str] = lambda _: ""
    carried: Callable[[str, float, float, int], None] | None = None

    @property
    def supported_level(self) -> int:
        """Highest feature level that this build can apply."""
        return 1 if self.features is None else self.features.known

    @property
    def lowest_level(self) -> int:
        """Feature level that a peer must support."""
        return 1 if self.features is None else self.features.lowest


@dataclass(frozen=True)
class NodeSettings:
    """Settings for starting one member.

    Attributes:
        host: address on which to listen for peers.
        port: port on which to listen for peers.
        secret: key shared by all members.
        start: "normal" requires existing data, "init" creates the data of a new cluster, "join"
            starts empty and requests membership, and "auto" founds or joins by `rules.founding`.
            All use existing data if there is any.
        is_initial: whether a new cluster includes this node, like the rest of `members`.
        is_exposed: whether peers on other hosts can connect to this node.
    """

    id: str
    cluster: str
    data: str
    host: str
    port: int
    secret: bytes
    members: dict[str, MemberAddress]
    start: Start = "normal"
    segment_bytes: int = 16 << 20
    core: CoreSettings = field(default_factory=CoreSettings)
    is_initial: bool = True
    is_exposed: bool = False
