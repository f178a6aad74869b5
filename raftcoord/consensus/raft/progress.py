"""The leader's record of one follower, like `Progress` in etcd-io/raft.

Its `state` says how many appends may be in flight:

- `REPLICATE`: a whole window, since the logs are assumed to match. Each term and each connection
  starts here. A rejected append leads to `PROBE`.
- `PROBE`: one, while the leader searches for the last entry that matches. An accepted append leads
  to `REPLICATE`.

Its `pace` says when new entries are sent; see `deferral`:

- `PROMPT`: at once, and so is their commit, since a client may wait at the follower. A new
  connection, a forwarded command, a rejection and a response without `idle` all lead here.
- `DEFERRABLE`: at once. The follower has reported that it is idle, so a commit that does not need
  its copy may lead to `DEFERRED`.
- `DEFERRED`: only with a heartbeat or a read's round. The end of the period leads to `DEFERRABLE`.

The two are independent: a follower can report that it is idle while a probe is in flight. `full`,
`crowded`, `hangs` and `lacks_file` are not states, but copies of the last response. Nor is there a
state for snapshots: before each send, the leader checks whether the follower needs one.
"""

from dataclasses import dataclass
from typing import Final, Literal

from raftcoord.consensus.transport.peers import PeerNode

# Not enums: looking up a member would cost every append an attribute access.
REPLICATE: Final = "replicate"
PROBE: Final = "probe"

PROMPT: Final = "prompt"
DEFERRABLE: Final = "deferrable"
DEFERRED: Final = "deferred"


@dataclass(slots=True)
class Progress:
    """State of the replication to one other member, voter or learner.

    The record exists while the member is in the configuration. Only a leader may rely on it: each
    term of leadership starts with a new record (§5.3).

    Attributes:
        incarnation: the member's incarnation in the configuration.
        next_index: index of the next entry to send.
        heard_at: monotonic time of the last response; before the first, of the record's creation.
        match_index: highest index up to which the follower's log durably matches the leader's;
            0 if that is unknown, or if the follower's copy must not count.
        in_flight: number of appends with entries that have no response yet.
        state: how many appends may be in flight; see above.
        probe_round: the round that began at its last rejection. It also rejects the appends that
            were under way then, and on a slow link a probe for each would be dozens.
        full: the follower's disk was full at its last response.
        crowded: its log grew faster than its snapshots, at its last response; see `retention`.
        sync_seconds: its `Core.sync_seconds` at its last response; None if that is unknown.
        hangs: its disk was hanging at its last response.
        lacks_file: its next journal file was missing at its last response.
        echoed_round: highest round that the follower has echoed; see `reads`.
        sent_commit: the commit index that was last sent over the current connection.
        awaited_index: index of the last entry that the follower forwarded, until it commits;
            otherwise 0.
        pace: when new entries are sent; see above.
        match_at_disconnect: `match_index` when the connection closed. A follower that then rejects
            an append at or below it has lost acknowledged entries.
        known_index: highest index that the follower had at an earlier connection or in an earlier
            term. For display only.
        catches_up_from: index of the snapshot that it gets, or of the last entry that it has
            acknowledged while it lacked committed ones; 0 if there is none.
        progressed_at: monotonic time of its last response while it was catching up.
        outrun: the resource for lack of which the leader discarded entries that the follower
            needed; None again once the follower has caught up; see `retention`.
    """

    node: PeerNode
    incarnation: int
    next_index: int
    heard_at: float
    match_index: int = 0
    in_flight: int = 0
    state: Literal["replicate", "probe"] = REPLICATE
    probe_round: int = 0
    full: bool = False
    crowded: bool = False
    sync_seconds: float | None = None
    hangs: bool = False
    lacks_file: bool = False
    echoed_round: int = 0
    sent_commit: int = 0
    awaited_index: int = 0
    pace: Literal["prompt", "deferrable", "deferred"] = PROMPT
    match_at_disconnect: int = 0
    known_index: int = 0
    catches_up_from: int = 0
    progressed_at: float = 0.0
    outrun: Literal["memory", "disk"] | None = None

    def check(self, last: int) -> None:
        """Assert the record's invariants on a leader whose last entry has the index `last`."""
        assert 0 <= self.match_index < self.next_index <= last + 1, self
        assert self.in_flight <= 1 or self.state != PROBE, "a probe is one append at a time"
        assert not self.in_flight or self.match_index + 1 < self.next_index, "the window leaks"

    def for_new_term(self, last: int, now: float) -> "Progress":
        """Return a new leader's initial record. `last` is the index of its last entry."""
        known = max(self.known_index, self.match_index)
        return Progress(self.node, self.incarnation, last + 1, now, known_index=known)

    def restart(self, last: int, *, connected: bool) -> None:
        """Treat the appends in flight as lost, and resume after the match index.

        Args:
            last: index of the leader's last entry.
            connected: whether the follower is connected with the configured incarnation. If not,
                its copy stops counting: it may come back without its data.
        """
        self.in_flight = self.sent_commit = 0
        self.state, self.pace = REPLICATE, PROMPT
        if self.match_index and not connected:
            self.match_at_disconnect = self.match_index
            self.known_index = max(self.known_index, self.match_index)
            self.match_index = 0
        self.next_index = (self.match_index or last) + 1
        self.check(last)

    def defer(self) -> None:
        """Hold back new entries until the period ends."""
        assert self.pace == DEFERRABLE, "only an idle follower is deferred"
        assert not self.awaited_index, "a client waits at this follower"
        self.pace = DEFERRED

    def set_incarnation(self, incarnation: int) -> None:
        """Adopt the configured incarnation, and forget which entries an earlier one had."""
        if incarnation != self.incarnation:
            self.incarnation = incarnation
            self.match_at_disconnect = self.known_index = 0
