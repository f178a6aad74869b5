"""State shared by the Raft components, and the binding to PySyncObj 0.3.17.

This is the only module that touches the library's private members. The library holds Raft's
variables: term, vote, role, log, and the commit, applied, next and match indices. Each method named
`_SyncObj__…` overrides one of the library's and names the findings that it fixes.

A message is sent either immediately or, if it promises durability (a vote, an acknowledgement),
after the journal's next sync. Nothing here blocks: the driver (`node`) runs the disk work.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NoReturn, Protocol

import pysyncobj
from pysyncobj import SyncObj, SyncObjConf

from raftcoord.consensus import messages as msg
from raftcoord.consensus.environment import Environment
from raftcoord.consensus.rules.elections import LogEnd
from raftcoord.consensus.rules.levels import Features
from raftcoord.consensus.rules.membership import ConfigurationHistory, decode_configuration
from raftcoord.consensus.rules.replication import Entry
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.snapshots import Snapshots
from raftcoord.consensus.transport.peers import PeerAddress, PeerNode, peer_node
from raftcoord.errors import NodeError

if TYPE_CHECKING:
    from raftcoord.consensus.transport.transport import PeerTransport

if pysyncobj.version.VERSION != "0.3.17":
    raise ImportError(f"raftcoord needs pysyncobj 0.3.17, found {pysyncobj.version.VERSION}")

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2
REGULAR, NO_OP, CONFIGURATION = b"\0", b"\1", b"\2"
KINDS = (REGULAR, NO_OP, CONFIGURATION)
HEADER = 9  # a type byte and 8 bytes of cluster time


def stamp(kind: bytes, time: int, payload: bytes) -> bytes:
    """Encode the command of a log entry: type, cluster time in ms, payload."""
    return kind + time.to_bytes(8, "big") + payload


def time_of(command: bytes) -> int:
    """Return the cluster time of an entry.

    A leader's no-op carries none. It yields 0, which stands for the time of the previous entry.
    """
    return int.from_bytes(command[1:HEADER], "big") if len(command) >= HEADER else 0


class StateMachine(Protocol):
    """The replicated state machine, as Raft sees it."""

    @property
    def clock(self) -> int:
        """Cluster time in ms."""

    @property
    def level(self) -> int:
        """The feature level of the log so far."""

    @property
    def revision(self) -> int:
        """Number of commands applied. An entry without a command counts as one."""

    def apply(self, index: int, term: int, time: int, payload: bytes) -> Any:
        """Apply one entry; raises only CannotApply and MemoryError."""

    def next_deadline(self) -> int | None:
        """Return the cluster time in ms of the next timer, or None."""

    def pack(self) -> Iterator[bytes]:
        """Serialize the whole state."""

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a serialized one, atomically."""

    def prepare(self, chunks: Iterable[bytes]) -> Iterator[Any]:
        """Build a second machine in short steps. Yield None after each, and finally the machine."""

    def become(self, prepared: Any) -> Iterator[None]:
        """Adopt the state of a prepared machine. Return steps that free the old state."""

    def digest(self) -> int:
        """Return a digest of everything applied so far."""


class Host(Protocol):
    """The driver, as Raft sees it."""

    def applied_entry(self, revision: int, applied: Any) -> None:
        """Handle an applied entry, which brought the machine to `revision`."""

    def installed(self) -> None:
        """Handle the installation of the leader's snapshot, which skips entries."""

    def leader_changed(self) -> None:
        """Handle a change of leader, role or readiness."""

    def wake(self) -> None:
        """Schedule a call of `Raft.tick` before the loop sleeps."""

    def has_waiters(self) -> bool:
        """Return whether a client of this node waits for a change of the state."""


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
        merge: combines several commands proposed with `gather` into one.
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
    keep_behind: int = 10_000
    snapshot_bytes: int = 8 << 20
    promote_within: int = 1_000
    transfer_patience: float = 1.0
    forward_patience: float = 2.0
    advance: Callable[[int], bytes] | None = None
    features: Features | None = None
    merge: Callable[[list[bytes]], bytes | None] | None = None
    slow: float = 0.0
    name: Callable[[bytes], str] | None = None
    carried: Callable[[str, float, float, int], None] | None = None


_LIBRARY_FIELDS: Final = {
    "term": "raftCurrentTerm",
    "voted_for": "votedForNodeId",
    "role": "raftState",
    "leader": "raftLeader",
    "log": "raftLog",
    "commit": "raftCommitIndex",
    "applied": "raftLastApplied",
    "next_index": "raftNextIndex",
    "match_index": "raftMatchIndex",
    "heard": "lastResponseTime",
    "others": "otherNodes",
    "linked": "connectedNodes",
    "deadline": "raftElectionDeadline",
    "next_heartbeat_at": "newAppendEntriesTime",
    "noop_index": "noopIDx",
}
"""Our name → the library's private name, for every field that both use. The two names refer to one
slot (see the end of this file): properties would slow down every step of Raft."""


class Core(SyncObj):
    """One member's term, role, log, configuration and connections.

    Times are seconds on the environment's monotonic clock.
    """

    __slots__ = tuple(_LIBRARY_FIELDS)

    term: int
    voted_for: str | None
    role: int
    leader: PeerNode | None
    log: Journal
    commit: int
    applied: int
    next_index: dict[PeerNode, int]
    match_index: dict[PeerNode, int]
    heard: dict[PeerNode, float]
    others: set[PeerNode]
    linked: set[PeerNode]
    deadline: float
    next_heartbeat_at: float
    noop_index: int | None

    now: Callable[[], float]
    """The environment's monotonic clock, bound directly because each turn reads it often."""

    def __init__(
        self,
        me: str,
        *,
        journal: Journal,
        snapshots: Snapshots,
        transport: "PeerTransport",
        machine: StateMachine,
        edges: Environment,
        host: Host,
        settings: CoreSettings,
    ) -> None:
        """Load the newest marked snapshot, and the journal's term, vote and log.

        Raises:
            DataDamaged: the snapshot cannot be read.
            NodeTooOld: this build cannot apply the snapshot or the entries after it.
        """
        self.me = me
        self.machine = machine
        self.settings = settings
        self.history = ConfigurationHistory()
        self.voters: frozenset[str] = frozenset()
        self.counters = dict.fromkeys(("elections", "caller_errors", "snapshots", "installs"), 0)
        self.held: deque[tuple[int, PeerNode, msg.Message]] = deque()
        self.edges, self.host, self.net, self.snapshots = edges, host, transport, snapshots
        self.now = edges.monotonic
        self.needs = 0
        self.behind_snapshot = 0
        self.packed = (0, 0)
        """(index, revision) of the last snapshot."""
        self.deferred = False
        self._peers: list[PeerNode] | None = None
        # The library's constructor reads all attributes before it sets this one.
        self.next_heartbeat_at = 0.0
        conf = SyncObjConf(
            autoTick=False,
            raftMinTimeout=settings.election_min,
            raftMaxTimeout=settings.election_max,
            appendEntriesPeriod=settings.heartbeat,
            leaderFallbackTimeout=settings.election_max,
            connectionTimeout=max(3.5, settings.election_max),
            pollerType="select",  # the only poller that opens no descriptor; never polled
        )
        super().__init__(peer_node(me), [], conf, transport=transport)
        # Replace the library's empty in-memory log with the journal.
        self.log, self._entries = journal, journal.entries
        self.term, self.voted_for = journal.getCurrentTerm(), journal.getVotedForNodeId()
        self.commit = journal.getRaftCommitIndex()
        self.noop_index = None
        self._load()
        self.rearm()
        self.needs = journal.position

    def _load(self) -> None:
        marker = self.log.snapshot
        self.applied = self.log[0][1]
        if marker is not None:
            meta, chunks = self.snapshots.load(marker)
            with closing(chunks):
                self.machine.restore(chunks)
            self.history.reset(marker.index, decode_configuration(meta.configuration))
            self.applied = marker.index
            self.packed = (marker.index, self.machine.revision)
            self.commit = max(self.commit, marker.index)
        for command, index, _ in self.log[:]:
            if index > self.applied:
                self.behind_snapshot += len(command)
                if command[:1] == CONFIGURATION:
                    self.history.append(index, decode_configuration(command[HEADER:]))
                elif self.settings.features is not None:
                    needed = self.settings.features.needed(command[HEADER:])
                    self.settings.features.check(f"entry {index} of the log", needed)
        self.reconfigure()

    # The log.

    def last(self) -> LogEnd:
        """Return the term and index of the last entry."""
        _, index, term = self._entries[-1]
        return LogEnd(term, index)

    def last_index(self) -> int:
        """Return the index of the last entry."""
        return self._entries[-1][1]

    def entry_at(self, index: int) -> Entry | None:
        """Return the entry at `index`, or None if it is outside the log."""
        entries = self._entries
        at = index - entries[0][1]
        return entries[at] if 0 <= at < len(entries) else None

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if it is outside the log."""
        entries = self._entries
        at = index - entries[0][1]
        return entries[at][2] if 0 <= at < len(entries) else None

    def add_entry(self, command: bytes, index: int, term: int) -> None:
        """Append an entry. A configuration takes effect immediately (finding 13)."""
        self.log.add(command, index, term)
        self.behind_snapshot += len(command)
        self.needs = self.log.position
        if command[:1] == CONFIGURATION:
            self.history.append(index, decode_configuration(command[HEADER:]))
            self.reconfigure()

    def cut_entries(self, index: int) -> None:
        """Delete the entries from `index` on and undo their configuration changes."""
        if index <= self.commit:
            self.broken(f"entry {index} is committed and would be cut")
        self.log.deleteEntriesFrom(index - self.log[0][1])
        self.needs = self.log.position
        self.history.cut(index)
        self.reconfigure()

    def set_commit(self, index: int) -> None:
        """Set the commit index, which never decreases or passes the log's end (findings 4, 10)."""
        if not self.commit <= index <= self.last_index():
            end = self.last_index()
            self.broken(f"commit index from {self.commit} to {index}, log ends at {end}")
        self.commit = index
        self.log.setRaftCommitIndex(index)

    def set_term(self, term: int, voted_for: str | None) -> None:
        """Journal the term and vote. `send_durable` waits for this record (finding 9)."""
        if term < self.term:
            self.broken(f"term from {self.term} to {term}")
        self._SyncObj__setCurrentTerm(term, voted_for)
        self.needs = self.log.position

    def set_role(self, role: int) -> None:
        """Set the role to FOLLOWER, CANDIDATE or LEADER."""
        self._SyncObj__setState(role)

    def lead_from_here(self) -> None:
        """Enter the leader role and append the term's no-op, using the library's code."""
        super()._SyncObj__onBecomeLeader()
        self.needs = self.log.position
        now = self.now()
        for node in self.others:
            self.heard[node] = now

    # The configuration.

    def is_voter(self) -> bool:
        """Return whether this incarnation is a voter in the current configuration."""
        member = self.history.current.members.get(self.me)
        return member is not None and member.voter and member.incarnation == self.log.incarnation

    def may_stand(self) -> bool:
        """Return whether this node may campaign.

        A voter may. So may a removed voter until its removal commits, because it may hold entries
        that the others need (dissertation §4.2.2). Its own vote does not count.
        """
        if self.is_voter() or self.history.index <= self.commit:
            return self.is_voter()
        before = self.history.at(self.history.index - 1).members.get(self.me)
        return before is not None and before.voter and before.incarnation == self.log.incarnation

    def same_folder(self, node: PeerNode) -> bool:
        """Return whether the node is connected with the incarnation in the configuration."""
        member = self.history.current.members.get(node.id)
        link = self.net.connection(node.id)
        return member is not None and link is not None and link.incarnation == member.incarnation

    def votes_as(self, node: PeerNode) -> bool:
        """Return whether a vote from this connected node counts (finding 14)."""
        return node.id in self.voters and self.same_folder(node)

    def restore_history(self, index: int, configuration: bytes, *, keep: bool) -> None:
        """Adopt the configuration of a snapshot at `index`; with `keep`, retain later ones."""
        if not keep:
            self.history.cut(0)
        self.history.reset(index, decode_configuration(configuration))
        self.reconfigure()

    def reconfigure(self) -> None:
        """Update voters, peers and connections from the log's last configuration."""
        members = self.history.current.members
        self._peers = None
        self.voters = self.history.current.voters
        wanted = {peer_node(name): member for name, member in members.items() if name != self.me}
        for node in sorted(self.others - wanted.keys(), key=lambda node: node.id):
            self.others.discard(node)
            self.next_index.pop(node, None)
            self.match_index.pop(node, None)
            self.heard.pop(node, None)
            self.net.drop_peer(node.id)
            self.member_left(node)
        for node, member in wanted.items():
            self.net.add_peer(node.id, PeerAddress.read(member.peer), member.incarnation)
            if node not in self.others:
                self.others.add(node)
                self.next_index[node] = self.last_index() + 1
                self.match_index[node] = 0
                self.heard[node] = self.now()
            elif not self.same_folder(node):
                self.match_index[node] = 0

    def member_left(self, node: PeerNode) -> None:
        """A node is no longer in the configuration."""

    # Services for the components.

    def broken(self, text: str) -> NoReturn:
        """Stop the process on a violated invariant: a wrong response is worse than none."""
        self.stop_process(f"invariant broken: {text}")

    def stop_process(self, reason: str | Exception) -> NoReturn:
        """Exit immediately. A NodeError sets the exit status, which shows if a restart helps."""
        text = reason.detail if isinstance(reason, NodeError) else str(reason)
        status = reason.exit_code if isinstance(reason, NodeError) else NodeError.exit_code
        self.edges.stop(f"{self.me} stops: {text}", status)

    def rearm(self) -> None:
        """Set the election deadline to a random timeout from now."""
        self.deferred = False
        self.deadline = self.now() + self._SyncObj__generateRaftTimeout()

    def peers(self) -> list[PeerNode]:
        """Return the connected members, sorted by id."""
        if self._peers is None:
            self._peers = sorted(self.others & self.linked, key=lambda node: node.id)
        return self._peers

    def send(self, node: PeerNode, message: msg.Message) -> None:
        """Send a message at the end of this turn."""
        self.net.send(node, message)

    def send_durable(self, node: PeerNode, message: msg.Message) -> None:
        """Send a message once all current journal records are synced (finding 11)."""
        if self.needs <= self.log.synced:
            self.send(node, message)
        else:
            self.held.append((self.needs, node, message))

    def release(self) -> None:
        """Send the held messages that the latest sync has made safe."""
        durable = self.log.synced
        while self.held and self.held[0][0] <= durable:
            _, node, message = self.held.popleft()
            self.send(node, message)

    # Overrides of the library's methods.

    def _SyncObj__generateRaftTimeout(self) -> float:
        spread = self.settings.election_max - self.settings.election_min
        return self.settings.election_min + spread * self.edges.random()

    def _onTick(self, timeToWait: float = 0.0) -> None:
        """Replace the tick, which inlines commit and quorum rules (findings 10, 11, 13, 14)."""
        self.tick()

    def _SyncObj__onMessageReceived(self, node: PeerNode, message: msg.Message) -> None:
        """Dispatch a typed, validated message with a term (findings 1-6, 14, 15, 17, 21)."""
        self.receive(node, message)

    def _SyncObj__onNodeConnected(self, node: PeerNode) -> None:
        super()._SyncObj__onNodeConnected(node)
        self._peers = None
        self.connected(node)

    def _SyncObj__onNodeDisconnected(self, node: PeerNode) -> None:
        """Report the loss: proposals forwarded over it have an unknown outcome (finding 16)."""
        super()._SyncObj__onNodeDisconnected(node)
        self._peers = None
        self.disconnected(node)

    def _SyncObj__sendAppendEntries(self) -> None:
        """Send windows of whole entries, never from before the match (findings 2, 5, 20, 21)."""
        self.send_appends(beat=True)

    def _SyncObj__onLeaderChanged(self) -> None:
        """Complete each request to the old leader exactly once (finding 16)."""
        self.leader_lost()

    def _SyncObj__applyLogEntries(self) -> bool:
        """Advance the applied index with every entry, even if a callback raises (finding 12)."""
        self.apply_committed()
        return False

    def _SyncObj__tryLogCompaction(self) -> None:
        """Disable the library's compaction, which can lose later entries (findings 7, 8)."""

    def _SyncObj__loadDumpFile(self, clearJournal: bool) -> NoReturn:
        """Disable the library's dump file (findings 6, 25)."""
        self.stop_process("the library's dump file is not in use")

    def _applyCommand(self, command: bytes, callback: Any, commandType: int | None = None) -> None:
        """Disable the library's commands, which use pickle (finding 19)."""
        self.stop_process("commands come in by `propose`")

    def _SyncObj__changeCluster(self, request: Any) -> NoReturn:
        """Disable the library's membership changes (findings 13, 22)."""
        self.stop_process("the library's membership change is not in use")

    def setCodeVersion(self, newVersion: int, callback: Any = None) -> NoReturn:
        """Disable the library's code versions: commands carry their own (finding 23)."""
        self.stop_process("the library's code versions are not in use")

    def tick(self) -> None:
        """Do all that is due."""
        raise AssertionError

    def receive(self, node: PeerNode, message: msg.Message) -> None:
        """A message came in."""
        raise AssertionError

    def connected(self, node: PeerNode) -> None:
        """A member's connection was made."""
        raise AssertionError

    def disconnected(self, node: PeerNode) -> None:
        """A member's connection was lost."""
        raise AssertionError

    def send_appends(self, *, beat: bool) -> None:
        """Send the followers what they miss."""
        raise AssertionError

    def leader_lost(self) -> None:
        """The leader is no longer the one that was known."""
        raise AssertionError

    def apply_committed(self) -> None:
        """Hand committed entries to the machine."""
        raise AssertionError


for _ours, _private in _LIBRARY_FIELDS.items():
    setattr(Core, f"_SyncObj__{_private}", vars(Core)[_ours])
