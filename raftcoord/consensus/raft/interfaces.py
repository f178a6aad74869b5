"""Protocols through which the Raft components call the state machine, the driver and each other."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Protocol

from raftcoord.consensus.messages import Message
from raftcoord.consensus.transport.peers import PeerNode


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

    @property
    def has_commands(self) -> bool:
        """Whether the state shows that this cluster has applied a command."""

    def apply(self, index: int, term: int, time: int, payload: bytes) -> Any:
        """Apply one entry; raises only CannotApply and MemoryError."""

    def apply_slice(
        self, index: int, term: int, time: int, payload: bytes, is_over: Callable[[], bool]
    ) -> Any:
        """Do the same as `apply`, or pause once `is_over()` is true and return None.

        A paused entry has no visible effect. The next call must continue it, unless `become` has
        replaced the state.
        """

    def next_deadline(self) -> int | None:
        """Return the cluster time in ms of the next timer, or None."""

    def pack(self) -> Iterator[bytes]:
        """Serialize the whole state."""

    def packed_size(self) -> int:
        """Estimate the bytes that `pack` would yield, rather too high than too low."""

    def memory(self) -> int:
        """Return the bytes that the state may take. The log's limit is in proportion."""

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

    def applied_entry(self, revision: int, applied: Any, /) -> None:
        """Handle an applied entry, which brought the machine to `revision`."""

    def installed(self) -> None:
        """Handle the installation of the leader's snapshot, which skips entries."""

    def leader_changed(self) -> None:
        """Handle a change of leader, role or readiness."""

    def wake(self) -> None:
        """Schedule a call of `Raft.tick` before the loop sleeps."""

    def has_waiters(self) -> bool:
        """Return whether a client of this node waits for a change of the state."""


class Hooks(Protocol):
    """Calls from PySyncObj or a component to the components above it. `Raft` implements them."""

    def tick(self) -> None:
        """Run one turn."""

    def receive(self, node: PeerNode, message: Message) -> None:
        """Handle a message from a peer."""

    def connected(self, node: PeerNode) -> None:
        """Handle a new connection."""

    def disconnected(self, node: PeerNode) -> None:
        """Handle a closed connection."""

    def member_left(self, node: PeerNode) -> None:
        """Handle the removal of a member from the configuration."""

    def become_leader(self) -> None:
        """Start leading, after winning an election."""

    def stepped_down(self) -> None:
        """Handle the end of this node's leadership."""

    def leader_lost(self) -> None:
        """Handle a change of the known leader."""

    def leader_time(self) -> int:
        """Return this leader's cluster time in ms, or 0 before its clock has started."""

    def cluster_time(self) -> int:
        """Return the leader's cluster time in ms, as far as this node knows it."""

    def send_appends(self, *, beat: bool) -> None:
        """Send the followers their missing entries."""

    def send_snapshot(self, node: PeerNode) -> None:
        """Send a snapshot to a follower whose next entries are compacted."""

    def log_truncated(self, index: int) -> None:
        """Handle the deletion of the entries from `index` on."""
