"""State shared by the Raft components: term, role, log, configuration and connections.

A message is sent either immediately or, if it promises durability (a vote, an acknowledgement),
after the journal's next sync. Nothing here blocks: the driver (`node`) runs the disk work.
"""

import logging
import traceback
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any, Final, Literal, NoReturn

from raftcoord.consensus import messages as msg
from raftcoord.consensus.environment import Environment
from raftcoord.consensus.raft.binding import Binding
from raftcoord.consensus.raft.interfaces import Hooks, Host, StateMachine
from raftcoord.consensus.raft.progress import Progress
from raftcoord.consensus.rules.elections import LogEnd
from raftcoord.consensus.rules.membership import (
    Configuration,
    ConfigurationHistory,
    decode_configuration,
)
from raftcoord.consensus.rules.replication import Entry
from raftcoord.consensus.settings import CoreSettings
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.snapshots import Snapshots
from raftcoord.consensus.transport.peers import PeerAddress, PeerNode, peer_node
from raftcoord.errors import NodeError, NodeTooOld, UnknownFormat

if TYPE_CHECKING:
    from raftcoord.consensus.transport.transport import PeerTransport

_log = logging.getLogger("raftcoord.consensus")

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2
REGULAR, NO_OP, CONFIGURATION = b"\0", b"\1", b"\2"
KINDS = (REGULAR, NO_OP, CONFIGURATION)
HEADER = 9  # a type byte and 8 bytes of cluster time

HANG: Final = 4.0
"""Seconds for which a call to the disk is pending until the disk counts as hanging."""
LOST: Final = 15.0
"""Seconds after which a follower with a hanging journal falls silent, so that a leader that needs
it steps down and rejects writes. A vote takes 10 s if a sync takes 5 s."""

Crowding = Literal["crowded", "paused"] | None
"""Whether the log grows faster than a snapshot is written; see `retention`."""


def stamp(kind: bytes, time: int, payload: bytes) -> bytes:
    """Encode the command of a log entry: type, cluster time in ms, payload."""
    return kind + time.to_bytes(8, "big") + payload


def time_of(command: bytes) -> int:
    """Return the cluster time of an entry.

    A leader's no-op carries none. It yields 0, which stands for the time of the previous entry.
    """
    return int.from_bytes(command[1:HEADER])


class Core(Binding):
    """One member's term, role, log, configuration and connections.

    Times are seconds on the environment's monotonic clock.
    """

    now: Callable[[], float]
    """The environment's monotonic clock, bound directly because each turn reads it often."""
    send: Callable[[PeerNode, msg.Message], object]
    """Send a message at the end of this turn."""
    journal_hang = 0.0
    """Seconds for which a write to the journal has been pending; 0 while below `HANG`."""
    bulk_hang = 0.0
    """The same for a call in the bulk lane, which reads files and allocates the next one."""

    def __init__(
        self,
        me: str,
        *,
        journal: Journal,
        snapshots: Snapshots,
        transport: "PeerTransport",
        machine: StateMachine,
        environment: Environment,
        host: Host,
        hooks: Hooks,
        settings: CoreSettings,
    ) -> None:
        """Load the newest marked snapshot, and the journal's term, vote and log.

        Raises:
            DataDamaged: the snapshot cannot be read.
            NodeTooOld: this build cannot apply the snapshot or the entries after it.
        """
        super().__init__(
            me,
            journal=journal,
            transport=transport,
            environment=environment,
            hooks=hooks,
            settings=settings,
        )
        self.me = me
        self.machine = machine
        self.history = ConfigurationHistory()
        self.voters: frozenset[str] = frozenset()
        self._members = self.history.current.members
        self._is_voter = False
        self.followers: dict[str, Progress] = {}
        """All other members of the configuration, by id. The library's own tables stay empty."""
        self.counters = dict.fromkeys(("elections", "caller_errors", "snapshots", "installs"), 0)
        self.held: deque[tuple[int, PeerNode, msg.Message]] = deque()
        self.host, self.net, self.snapshots = host, transport, snapshots
        self.now = environment.monotonic
        self.send = transport.send
        # A wiped node counts boots from the start, so the folder's id keeps request ids unique.
        self.run_id = journal.folder_id << 16 | journal.boot & 0xFFFF
        self.required_sync = 0
        """Journal position that must be synced before `send_durable` sends a message."""
        self.crowding: Crowding = None
        self.heard_time = (0, 0, 0.0)
        """Term and cluster time of the last leader's clock that this node has seen, and when."""
        self.sync_seconds = 0.0
        """Duration of the longest of the journal's last two syncs and the pending one."""
        self.bytes_since_snapshot = 0
        self.last_snapshot = (0, 0)
        """(index, revision) of the last snapshot."""
        self.deadline_extended = False
        """Whether this election deadline was already extended once, after a late wake-up."""
        self._peers: list[PeerNode] | None = None
        self.entries = journal.entries
        self.applied_time = 0
        """Latest cluster time of an applied entry. The machine's clock may lag behind it."""
        self._load()
        self.reset_election_timer()
        self.required_sync = journal.position

    def _load(self) -> None:
        marker = self.log.snapshot
        self.applied = self.log[0][1]
        if marker is not None:
            meta, chunks = self.snapshots.load(marker)
            with closing(chunks):
                self.machine.restore(chunks)
            self.history.reset(marker.index, decode_configuration(meta.configuration))
            self.applied = marker.index
            self.applied_time = meta.clock
            self.last_snapshot = (marker.index, self.machine.revision)
            self.commit = max(self.commit, marker.index)
        for command, index, _ in self.log[:]:
            if index > self.applied:
                self.bytes_since_snapshot += len(command)
                if command[:1] == CONFIGURATION:
                    self.history.append(index, decode_configuration(command[HEADER:]))
                elif self.settings.features is not None:
                    needed = self.settings.features.needed(command[HEADER:])
                    self.settings.features.check(f"entry {index} of the log", needed)
        self.reconfigure()

    @property
    def disk_hangs(self) -> bool:
        """Whether any call to the disk has been pending for `HANG` seconds.

        The node then leaves leadership and clients to the others if they can do without it. It
        still votes and appends, because the majority may need it, however slow it is.
        """
        return bool(self.journal_hang or self.bulk_hang)

    def time_to_inherit(self, last_term: int) -> int:
        """Return the heard time, if a leader whose log ends in `last_term` may continue it; else 0.

        The clock of an earlier term does not qualify: a later leader may have granted leases by
        one that was behind it.
        """
        term, time, _ = self.heard_time
        return time if term >= last_term else 0

    # The log.

    def last(self) -> LogEnd:
        """Return the term and index of the last entry."""
        _, index, term = self.entries[-1]
        return LogEnd(term, index)

    def check_positions(self) -> None:
        """Assert the order of the log's indices and of the journal's positions."""
        journal = self.log
        assert journal.first_index <= self.applied <= self.commit <= journal.last_index
        assert journal.synced_index <= journal.last_index, "a deleted entry counts as durable"
        assert self.required_sync <= journal.position, "held messages would wait forever"

    def entry_at(self, index: int) -> Entry | None:
        """Return the entry at `index`, or None if it is outside the log."""
        at = index - self.log.first_index
        return None if at < 0 or index > self.log.last_index else self.entries[at]

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if it is outside the log."""
        at = index - self.log.first_index
        return None if at < 0 or index > self.log.last_index else self.entries[at][2]

    def add_entry(self, command: bytes, index: int, term: int) -> None:
        """Append an entry. A configuration takes effect immediately, before it is committed."""
        assert self.entries[-1][2] <= term <= self.term, "terms never decrease along the log"
        self.log.add(command, index, term)
        self.bytes_since_snapshot += len(command)
        self.required_sync = self.log.position
        if command[:1] == CONFIGURATION:
            self.history.append(index, decode_configuration(command[HEADER:]))
            self.reconfigure()

    def truncate_log(self, index: int) -> None:
        """Delete the entries from `index` on and undo their configuration changes."""
        assert self.role != LEADER, "a leader only appends (§5.3)"
        if index <= self.commit:
            self.invariant_failed(f"entry {index} is committed and cannot be truncated")
        self.log.deleteEntriesFrom(index - self.log[0][1])
        self.required_sync = self.log.position
        self.history.cut(index)
        self.reconfigure()

    def set_commit(self, index: int) -> None:
        """Set the commit index, which never decreases or passes the log's end."""
        if not self.commit <= index <= self.log.last_index:
            end = self.log.last_index
            self.invariant_failed(f"commit index from {self.commit} to {index}, log ends at {end}")
        self.commit = index
        self.log.setRaftCommitIndex(index)

    def set_term(self, term: int, voted_for: str | None) -> None:
        """Journal the term and vote. `send_durable` waits for this record."""
        assert self.role != LEADER or voted_for is None, "a leader does not vote"
        if term < self.term:
            self.invariant_failed(f"term from {self.term} to {term}")
        self._record_term(term, voted_for)
        self.required_sync = self.log.position

    def start_leading(self) -> None:
        """Reset the followers' progress, enter the leader role and append the term's no-op."""
        assert (self.role, self.voted_for) == (CANDIDATE, self.me), "only a candidate wins (§5.2)"
        assert self.last().term < self.term, "another leader has written in this term (§5.2)"
        last, now = self.log.last_index, self.now()
        self.followers = {name: old.for_new_term(last, now) for name, old in self.followers.items()}
        self._enter_leader_role()
        self.required_sync = self.log.position

    # The configuration.

    def is_in(self, configuration: Configuration) -> bool:
        """Return whether `configuration` includes this incarnation."""
        member = configuration.members.get(self.me)
        return member is not None and member.incarnation == self.log.incarnation

    def is_voter(self) -> bool:
        """Return whether this incarnation is a voter in the current configuration."""
        return self._is_voter

    def may_campaign(self) -> bool:
        """Return whether this node may campaign.

        A voter may. So may a removed voter until its removal commits, because it may hold entries
        that the others need (dissertation §4.2.2). Its own vote does not count.
        """
        if self.is_voter() or self.history.index <= self.commit:
            return self.is_voter()
        before = self.history.at(self.history.index - 1).members.get(self.me)
        return before is not None and before.voter and before.incarnation == self.log.incarnation

    def same_incarnation(self, node: PeerNode) -> bool:
        """Return whether the node is connected with the incarnation in the configuration."""
        member = self._members.get(node.id)
        link = self.net.connection(node.id)
        return member is not None and link is not None and link.incarnation == member.incarnation

    def vote_counts(self, node: PeerNode) -> bool:
        """Return whether this node's vote counts: it is a voter with the configured incarnation."""
        return node.id in self.voters and self.same_incarnation(node)

    def restore_history(self, index: int, configuration: bytes, *, keep: bool) -> None:
        """Adopt the configuration of a snapshot at `index`; with `keep`, retain later ones."""
        if not keep:
            self.history.cut(0)
        self.history.reset(index, decode_configuration(configuration))
        self.reconfigure()

    def reconfigure(self) -> None:
        """Update voters, peers and connections from the log's last configuration."""
        self._members = members = self.history.current.members
        self._peers = None
        self.voters = self.history.current.voters
        self._is_voter = self.me in self.voters and self.is_in(self.history.current)
        for name in sorted(self.followers.keys() - members.keys()):
            node = self.followers.pop(name).node
            self.net.drop_peer(name)
            self.hooks.member_left(node)
        for name, member in members.items():
            if name == self.me:
                continue
            self.net.add_peer(name, PeerAddress.read(member.peer), member.incarnation)
            follower = self.followers.get(name)
            if follower is None:
                self.followers[name] = Progress(
                    peer_node(name), member.incarnation, self.log.last_index + 1, self.now()
                )
                continue
            follower.set_incarnation(member.incarnation)
            if not self.same_incarnation(follower.node):
                follower.match_index = 0

    # Services for the components.

    def invariant_failed(self, text: str) -> NoReturn:
        """Stop the process on a violated invariant: a wrong response is worse than none."""
        self.stop_process(f"invariant broken: {text}")

    def stop_process(self, reason: str | Exception) -> NoReturn:
        """Exit immediately. A NodeError sets the exit status, which shows if a restart helps."""
        text = reason.detail if isinstance(reason, NodeError) else str(reason)
        status = reason.exit_code if isinstance(reason, NodeError) else NodeError.exit_code
        self.environment.stop(f"{self.me} stops: {text}", status)

    @contextmanager
    def stop_on_error(self) -> Iterator[None]:
        """Stop the process if the block raises: Raft's state may be half updated."""
        try:
            yield
        except (NodeTooOld, UnknownFormat) as error:
            self.stop_process(error)
        except Exception:  # noqa: BLE001  # exits with the traceback
            self.stop_process(traceback.format_exc())

    def notify(self, done: Callable[[Any], None], result: Any) -> None:
        """Run a caller's callback. Count and log its exceptions."""
        try:
            done(result)
        except Exception:  # noqa: BLE001  # a callback must not stop Raft
            self.counters["caller_errors"] += 1
            _log.exception("a proposal or read callback failed")

    def reset_election_timer(self) -> None:
        """Set the election deadline to a random timeout from now."""
        self.deadline_extended = False
        self.deadline = self.now() + self.election_timeout()

    def peers(self) -> list[PeerNode]:
        """Return the connected members, sorted by id."""
        if self._peers is None:
            members = (node for node in self.linked if node.id in self.followers)
            self._peers = sorted(members, key=lambda node: node.id)
        return self._peers

    def _links_changed(self) -> None:
        self._peers = None

    def send_durable(self, node: PeerNode, message: msg.Message) -> None:
        """Send a message once all current journal records are synced."""
        if self.required_sync <= self.log.synced:
            self.send(node, message)
        else:
            self.held.append((self.required_sync, node, message))

    def send_held(self) -> None:
        """Send the held messages that the latest sync has made safe."""
        while self.held and self.held[0][0] <= self.log.synced:
            _, node, message = self.held.popleft()
            self.send(node, message)
