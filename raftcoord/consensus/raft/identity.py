"""The numbers by which a node recognizes the members of its cluster; see `rules.identity`."""

from collections.abc import Callable

from msgspec import structs

from raftcoord.consensus.raft.core import HEADER, Core
from raftcoord.consensus.raft.opening import first_command
from raftcoord.consensus.raft.pending import Done
from raftcoord.consensus.rules.identity import NO_FIRST_COMMAND
from raftcoord.consensus.rules.membership import Configuration


class ClusterIdentity:
    """The founding number and the origin of this node's cluster.

    Attributes:
        founding: the founding number; 0 until this node knows that a command has committed.
    """

    def __init__(self, core: Core, change: Callable[[Configuration, Done], None]) -> None:
        self._core = core
        self._change = change
        self.founding = 0

    def present(self) -> None:
        """Pass the numbers to the transport. Only committed ones count: they never change."""
        core = self._core
        self.founding = self.founding or self._find_founding()
        core.net.present(origin=core.history.at(core.commit).origin, founding=self.founding)

    def assign_origin(self) -> None:
        """Give the cluster an origin if it needs one. Call this on a leader that is writable."""
        core = self._core
        if core.history.current.origin or not self.founding:
            return
        origin = self.founding
        if origin == NO_FIRST_COMMAND:
            origin += 1 + int.from_bytes(core.environment.random_bytes(6))
        self._change(structs.replace(core.history.current, origin=origin), lambda _: None)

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
            first = first_command(core)
            if first is None or first[1] > core.commit:
                return 0
            if first[1] > core.applied:
                payload = first[0][HEADER:]
        number = core.settings.founding_number(core.machine, payload)
        return NO_FIRST_COMMAND + (0 if number is None else 1 + number)
