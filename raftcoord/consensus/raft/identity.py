"""The numbers by which a node recognizes the members of its cluster; see `rules.identity`."""

from collections.abc import Callable
from itertools import islice

from msgspec import structs

from raftcoord.consensus.raft.core import HEADER, REGULAR, Core
from raftcoord.consensus.raft.pending import Done
from raftcoord.consensus.rules.identity import IDENTIFIED, NO_FIRST_COMMAND
from raftcoord.consensus.rules.membership import Configuration
from raftcoord.consensus.rules.replication import Entry


class ClusterIdentity:
    """The founding number and the origin of this node's cluster.

    Attributes:
        founding: the founding number; 0 until this node knows that a command has committed.
    """

    def __init__(self, core: Core, change: Callable[[Configuration, Done], None]) -> None:
        self._core = core
        self._change = change
        self.founding = 0
        self._has_led = False

    def present(self) -> None:
        """Pass the numbers to the transport. Only committed ones count: they never change."""
        core = self._core
        self.founding = self.founding or self._find_founding()
        core.net.present(origin=core.history.at(core.commit).origin, founding=self.founding)

    def assign_origin(self) -> None:
        """Give the cluster an origin if it needs one. Call this on a leader that is writable."""
        core, has_led, self._has_led = self._core, self._has_led, True
        if core.history.current.origin or not self.founding:
            return
        if core.machine.level >= IDENTIFIED or (not has_led and self._is_founded_by_new_builds()):
            origin = self.founding
            if origin == NO_FIRST_COMMAND:
                origin += 1 + int.from_bytes(core.environment.random_bytes(6))
            self._change(structs.replace(core.history.current, origin=origin), lambda _: None)

    def _is_founded_by_new_builds(self) -> bool:
        """Return whether this leader has just founded the cluster, with no older build connected.

        An older member that lacked the origin would be refused after its next restart.
        """
        core, first = self._core, self._first_command()
        links = filter(None, map(core.net.connection, core.followers))
        levels = [core.settings.supported_level, *(link.level for link in links)]
        return first is not None and first[2] == core.term and min(levels) >= IDENTIFIED

    def _first_command(self) -> Entry | None:
        """Return the cluster's first entry with a command, unless it is missing or compacted."""
        if self._is_first_command_compacted():
            return None
        entries = islice(self._core.entries, 1, None)
        return next((it for it in entries if it[0][:1] == REGULAR), None)

    def _is_first_command_compacted(self) -> bool:
        """Return whether a snapshot has replaced the first command.

        A log begins in term 0 until it is compacted, also after a restore. If the snapshot has
        replaced only entries without a command, a leader may still append the first one.
        """
        return self._core.entries[0][2] != 0 and self._core.machine.has_commands

    def _find_founding(self) -> int:
        """Return the founding number, also before a restarted node has applied its log."""
        core, payload = self._core, b""
        if core.settings.founding_number is None:
            return 0
        if not self._is_first_command_compacted():
            first = self._first_command()
            if first is None or first[1] > core.commit:
                return 0
            if first[1] > core.applied:
                payload = first[0][HEADER:]
        number = core.settings.founding_number(core.machine, payload)
        return NO_FIRST_COMMAND + (0 if number is None else 1 + number)
