"""The first command of a cluster, which sets its numbers apart from those of other clusters.

Members that start with `--init` or from a backup share nothing random, so the first leader draws
the number and appends it right after its no-op, before it serves any request. The feature level
cannot protect this entry: raising it takes all members, and a majority must be able to start.
Instead, the leader omits the entry if a connected member cannot apply it, and a member of an older
build that connects later gets a snapshot in its place.
"""

import logging
from itertools import islice

from raftcoord.consensus.raft.core import HEADER, REGULAR, Core, stamp
from raftcoord.consensus.raft.progress import Progress
from raftcoord.consensus.rules.replication import Entry
from raftcoord.consensus.transport.peers import PeerNode

_log = logging.getLogger("raftcoord.consensus")


class FirstCommand:
    """The leader's record of the first command in its log.

    Attributes:
        index: log index of that command; 0 if there is none.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self.index = 0
        self._level = 0

    def become_leader(self) -> None:
        """Find the first command, or append it if the cluster has none. Call it after the no-op."""
        core = self._core
        features = core.settings.features
        if features is None:
            return
        # A log begins in term 0 until it is compacted, also after a restore.
        if core.settings.founding and core.entries[0][2] == 0 and self._find() is None:
            payload = core.settings.founding(int.from_bytes(core.environment.random_bytes(6)))
            self._append(payload, features.needed(payload))
        command, self.index, _ = self._find() or (b"", 0, 0)
        self._level = features.needed(command[HEADER:])

    def needs_snapshot(self, follower: Progress) -> bool:
        """Return whether the follower lacks the first command and could not apply it."""
        return follower.next_index <= self.index and not self._supports(follower.node, self._level)

    def _find(self) -> Entry | None:
        entries = islice(self._core.entries, 1, None)
        return next((entry for entry in entries if entry[0][:1] == REGULAR), None)

    def _append(self, payload: bytes, level: int) -> None:
        core = self._core
        if core.settings.supported_level < level:
            return
        if older := [node.id for node in core.peers() if not self._supports(node, level)]:
            _log.warning(
                "%s: ids and tokens do not skip those of earlier clusters, because an older"
                " version runs on %s",
                core.me,
                ", ".join(older),
            )
            return
        # Reads and proposals wait for the entry at `noop_index`.
        core.noop_index = core.log.last_index + 1
        command = stamp(REGULAR, core.hooks.leader_time(), payload)
        core.add_entry(command, core.noop_index, core.term)

    def _supports(self, node: PeerNode, level: int) -> bool:
        link = self._core.net.connection(node.id)
        return link is not None and link.level >= level
