"""Messages between members.

Each message is a frozen struct. A malformed one closes the connection before Raft sees it.

Every message carries the sender's term, and the receiver first adopts a higher term (§5.1). A
pre-vote request is an exception, because its sender has not entered the next term yet.
"""

from typing import Annotated

import msgspec

Number = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
"""Term, index, round or offset. A value out of range closes the connection."""
Seconds = Annotated[float, msgspec.Meta(ge=0, le=1e12)]

MAX_MARK = 16_384
"""Maximum characters in a mark."""

Id = tuple[Annotated[int, msgspec.Meta(ge=0)], Number]
"""Request id: (number of the sender's process run, counter)."""


class Message(msgspec.Struct, frozen=True, kw_only=True, tag_field="type", gc=False):
    """Base class of all messages. `term` is the sender's current term."""

    term: Number


class PreVoteRequest(Message, frozen=True, tag="pre-vote-request"):
    """Query whether the receiver would vote for the sender in `next_term` (dissertation §9.6).

    Attributes:
        asked_at: the sender's monotonic time in seconds, which the response repeats.
    """

    next_term: Number
    last_term: Number
    last_index: Number
    asked_at: Seconds | None = None


class PreVote(Message, frozen=True, tag="pre-vote"):
    """Response to `PreVoteRequest`. Rejections are sent too, to spread a higher term."""

    next_term: Number
    granted: bool
    asked_at: Seconds | None = None


class VoteRequest(Message, frozen=True, tag="vote-request"):
    """Request for a vote in `term`, sent once the candidate's log is durable (§5.2)."""

    last_term: Number
    last_index: Number


class Vote(Message, frozen=True, tag="vote"):
    """Durable vote for the receiver in `term`.

    Attributes:
        last_term, last_index: repeat those of the request.
        time: a cluster time that the candidate may continue, or 0.
    """

    last_term: Number = 0
    last_index: Number = 0
    time: Number = 0


class Append(Message, frozen=True, tag="append", omit_defaults=True):
    """Entries that follow (prev_index, prev_term). An empty append is a heartbeat (§5.3).

    Attributes:
        entries: (term, command) pairs in log order.
        round: echoed in the response, to confirm leadership for reads.
        time: the leader's cluster time in ms, from which the next leader may continue.
        frees: the leader has appended a command that may free disk space. A follower with a full
            disk accepts the entries as far as its present file has space.
        unheard: the receiver's responses do not reach the leader. It then grants pre-votes, because
            it is of no use to this leader. Only empty appends say so.
    """

    round: Number
    commit: Number
    prev_index: Number
    prev_term: Number
    entries: list[tuple[Number, bytes]]
    time: Number = 0
    frees: bool = False
    unheard: bool = False


class Heartbeat(Message, frozen=True, tag="heartbeat"):
    """Heartbeat without log information, for a follower that is waiting for a snapshot."""

    round: Number
    time: Number = 0
    unheard: bool = False


class Committed(Message, frozen=True, tag="committed"):
    """The leader's commit index, pushed to a follower with a waiting client. Has no response.

    The follower applies it only as far as its log is known to match in this term.
    """

    commit: Number


class AppendAnswer(Message, frozen=True, tag="append-answer"):
    """Response to `Append` or `Heartbeat`.

    Attributes:
        ok: if True, the log durably matches up to `index`; otherwise retry from `index`.
        counts: whether the sender counts towards a quorum; False while it `Journal.abstains`.
        full: whether the sender's disk is full.
        digest: (applied index, state digest) at the last checkpoint.
        matched: False if the response carries no log information, as after a `Heartbeat`.
        carried: whether the append contained entries.
        idle: no client is waiting at the sender, so its appends may be deferred.
        crowded: the sender's log grows faster than it writes snapshots.
        sync_seconds: the sender's `Core.sync_seconds`.
        hangs: the sender's `Core.disk_hangs`.
        lacks_file: the sender's next journal file is missing.
    """

    round: Number
    ok: bool
    index: Number
    counts: bool
    full: bool
    digest: tuple[Number, Number] | None
    matched: bool = True
    carried: bool = False
    idle: bool = False
    crowded: bool = False
    sync_seconds: Seconds | None = None
    hangs: bool = False
    lacks_file: bool = False


class SnapshotChunk(Message, frozen=True, tag="snapshot-chunk"):
    """Chunk of the snapshot that ends at (index, index_term) (§7).

    The file is sent unmodified. `size` and `crc` describe the whole file.
    """

    round: Number
    index: Number
    index_term: Number
    name: str
    size: Number
    crc: Number
    offset: Number
    data: bytes


class SnapshotAnswer(Message, frozen=True, tag="snapshot-answer"):
    """Request to continue from `offset`, or with `done`, confirmation of a durable install."""

    round: Number
    index: Number
    offset: Number
    done: bool


class TimeoutNow(Message, frozen=True, tag="timeout-now"):
    """Leadership transfer: the receiver campaigns now, without a pre-vote (dissertation §3.10)."""


class Forward(Message, frozen=True, tag="forward", omit_defaults=True):
    """Proposal that a follower forwards to the leader. See `Node.propose` for the fields."""

    id: Id
    payload: bytes
    priority: bool
    mark: Annotated[str, msgspec.Meta(max_length=MAX_MARK)] = ""


class ForwardAnswer(Message, frozen=True, tag="forward-answer", omit_defaults=True):
    """Response to `Forward`: the proposal's (index, entry_term), or a rejection.

    Attributes:
        refused: reason for the rejection; None if the proposal was appended.
        level: the log's feature level, if that caused the rejection.
    """

    id: Id
    index: Number
    entry_term: Number
    refused: str | None = None
    level: Number = 0


class ReadRequest(Message, frozen=True, tag="read-request"):
    """Request for the index that a follower must apply before it serves its pending reads (§8)."""

    id: Id


class ReadAnswer(Message, frozen=True, tag="read-answer"):
    """Response to `ReadRequest`. `index` is None if the sender cannot confirm that it leads."""

    id: Id
    index: Number | None


class Join(Message, frozen=True, tag="join"):
    """Request of an empty node to be added as a learner and promoted once it has caught up.

    Attributes:
        index: index of a configuration entry in the node's log that includes it; 0 if none does.
        entry_term: term of that entry.
        node: the joining node if a follower forwarded the request; otherwise empty.
        level: highest feature level that the node supports.
    """

    incarnation: Number
    peer: str
    http: str
    index: Number = 0
    entry_term: Number = 0
    node: str = ""
    level: Number = 1


class Rejoin(Join, frozen=True, tag="rejoin"):
    """Request of a restarted node to be added again if it was removed."""


class Moved(Message, frozen=True, tag="moved"):
    """Announcement of addresses that differ from those in the log."""

    peer: str
    http: str


class Survey(Message, frozen=True, tag="survey"):
    """Query for the voters that the receiver sees as available."""

    round: Number


class SurveyAnswer(Message, frozen=True, tag="survey-answer"):
    """Response to `Survey`. The sender omits itself if damaged, behind, slow or stopping.

    Attributes:
        tail_cut, began_late: why the sender abstains, if it does; see `Journal.abstains`.
    """

    round: Number
    available: list[str]
    sync_seconds: Seconds | None = None
    tail_cut: bool = False
    began_late: bool = False


class Version(Message, frozen=True, tag="version"):
    """Announcement of the sender's version of raftcoord."""

    version: Annotated[str, msgspec.Meta(max_length=256)]


class TooOld(Message, frozen=True, tag="too-old"):
    """Order to stop, because the receiver does not support the log's feature level."""

    level: Number


class Diverged(Message, frozen=True, tag="diverged"):
    """Order to stop, because the receiver's state differs from the majority's at `index`."""

    index: Number


AnyMessage = (
    PreVoteRequest
    | PreVote
    | VoteRequest
    | Vote
    | Append
    | Heartbeat
    | Committed
    | AppendAnswer
    | SnapshotChunk
    | SnapshotAnswer
    | TimeoutNow
    | Forward
    | ForwardAnswer
    | ReadRequest
    | ReadAnswer
    | Join
    | Rejoin
    | Moved
    | Survey
    | SurveyAnswer
    | Version
    | TooOld
    | Diverged
)
