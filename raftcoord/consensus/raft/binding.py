"""The binding to PySyncObj 0.3.17, and the only module that uses the library's private names.

The library holds Raft's variables: term, vote, role, log, and the commit and applied indices. The
library's rules have the defects that the package's docstring lists, and it has no public way to
replace them, so this subclass overrides the private methods that its constructor, its tick and its
transport call. Private names can change in any release: the version is pinned.

The library's commands, dump file, compaction and membership changes run only from its own tick,
which `_onTick` replaces. They need no override.
"""

from typing import TYPE_CHECKING, Final

import pysyncobj
from pysyncobj import SyncObj, SyncObjConf

from raftcoord.consensus.environment import Environment
from raftcoord.consensus.raft.interfaces import Hooks
from raftcoord.consensus.settings import CoreSettings
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.transport.peers import PeerNode, peer_node

if TYPE_CHECKING:
    from raftcoord.consensus.transport.transport import PeerTransport

if pysyncobj.version.VERSION != "0.3.17":
    raise ImportError(f"raftcoord needs pysyncobj 0.3.17, found {pysyncobj.version.VERSION}")

_LIBRARY_FIELDS: Final = {
    "term": "raftCurrentTerm",
    "voted_for": "votedForNodeId",
    "role": "raftState",
    "leader": "raftLeader",
    "log": "raftLog",
    "commit": "raftCommitIndex",
    "applied": "raftLastApplied",
    "linked": "connectedNodes",
    "deadline": "raftElectionDeadline",
    "next_heartbeat_at": "newAppendEntriesTime",
    "noop_index": "noopIDx",
}
"""Our name → the library's private name, for every field that both use. The two names refer to one
slot (see the end of this file): properties would slow down every step of Raft."""


class Binding(SyncObj):
    """PySyncObj with public names for its state, and with `Hooks` in place of its rules."""

    __slots__ = tuple(_LIBRARY_FIELDS)

    term: int
    voted_for: str | None
    role: int
    leader: PeerNode | None
    log: Journal
    commit: int
    applied: int
    linked: set[PeerNode]
    deadline: float
    next_heartbeat_at: float
    noop_index: int | None

    def __init__(
        self,
        me: str,
        *,
        journal: Journal,
        transport: "PeerTransport",
        environment: Environment,
        hooks: Hooks,
        settings: CoreSettings,
    ) -> None:
        """Start as a follower with the journal's term, vote, log and commit index."""
        self.environment, self.hooks, self.settings = environment, hooks, settings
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
        transport.setOnMessageReceivedCallback(hooks.receive)
        self.log = journal  # replaces the library's empty log in memory
        self.term, self.voted_for = journal.getCurrentTerm(), journal.getVotedForNodeId()
        self.commit = journal.getRaftCommitIndex()

    def set_role(self, role: int) -> None:
        """Set the role to FOLLOWER, CANDIDATE or LEADER."""
        self._SyncObj__setState(role)

    def election_timeout(self) -> float:
        """Return a random election timeout in seconds (§5.2)."""
        spread = self.settings.election_max - self.settings.election_min
        return self.settings.election_min + spread * self.environment.random()

    def _record_term(self, term: int, voted_for: str | None) -> None:
        """Set the term and the vote, and add them to the journal."""
        self._SyncObj__setCurrentTerm(term, voted_for)

    def _enter_leader_role(self) -> None:
        """Become the leader, append the term's no-op, and send the first appends."""
        self._SyncObj__onBecomeLeader()

    def _links_changed(self) -> None:
        """Handle a change of `linked`, before the hooks do."""
        raise NotImplementedError

    # Overrides of the library's methods.

    _SyncObj__generateRaftTimeout = election_timeout

    def _onTick(self, timeToWait: float = 0.0) -> None:
        """Replace the library's tick, which commits unsynced entries and miscounts majorities."""
        self.hooks.tick()

    def _SyncObj__onNodeConnected(self, node: PeerNode) -> None:
        super()._SyncObj__onNodeConnected(node)
        self._links_changed()
        self.hooks.connected(node)

    def _SyncObj__onNodeDisconnected(self, node: PeerNode) -> None:
        """Report the loss: proposals forwarded over it have an unknown outcome."""
        super()._SyncObj__onNodeDisconnected(node)
        self._links_changed()
        self.hooks.disconnected(node)

    def _SyncObj__sendAppendEntries(self) -> None:
        """Send windows of whole entries, never from before the follower's match index."""
        self.hooks.send_appends(beat=True)


for _ours, _private in _LIBRARY_FIELDS.items():
    setattr(Binding, f"_SyncObj__{_private}", vars(Binding)[_ours])
