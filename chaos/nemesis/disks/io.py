"""I/O faults: failing or slow syncs, hung or full disks, and failing or corrupt reads.

A node reads its data at startup, so read faults restart it.
"""

from __future__ import annotations

from chaos.nemesis.fault import FaultContext
from chaos.nemesis.faulty.control import JOURNAL, OTHER_FILES
from chaos.nemesis.faulty.wrapping import SMALL_SEGMENTS, WrappedNodeFault, add_flags

SLOW = (0.005, 0.15)
"""Range of the added sync latency in seconds."""


class FailedSync(WrappedNodeFault):
    """One failed sync. The disk's content is then unknown, so the node must exit with a reason."""

    name = "failed-sync"
    description = "a sync of one node's journal fails; the node exits and is restarted"
    disables_node = exclusive = fatal = True
    durations = ((0.1, 1.0),)

    def start(self) -> None:
        self.context.nodes.allow_exit(self.choose(leader=0.5))
        self.control.failing_sync = True
        self.wait_for_exit("the journal cannot be synced", "a journal file cannot be made")


class SlowSync(WrappedNodeFault):
    """Added latency for every sync of one node."""

    name = "slow-sync"
    description = "syncs of one node take 5 to 150 ms longer"
    durations = ((0.5, 2.0), (2.0, 6.0))

    def start(self) -> None:
        self.choose(leader=0.6)
        self.control.sync_delay = seconds = self.random.uniform(*SLOW)
        self.detail = f"{seconds * 1000:.0f} ms"


class StalledSync(WrappedNodeFault):
    """Hanging syncs: the node must neither acknowledge entries nor count its own copy."""

    name = "stalled-disk"
    description = "syncs of one node hang until the fault ends"
    disables_node = True
    durations = ((0.3, 1.5), (1.5, 6.0))

    def start(self) -> None:
        self.choose(leader=0.6)
        self.control.stalled = JOURNAL | OTHER_FILES


class HungDisk(WrappedNodeFault):
    """A disk that blocks every change, mostly for longer than requests and leases last."""

    name = "hung-disk"
    description = "writes, syncs and allocations of one node block for up to 20 s"
    disables_node = True
    durations = ((6.0, 9.0), (1.0, 6.0), (12.0, 20.0))

    def start(self) -> None:
        self.choose(leader=0.6)
        self.control.hung = True


class FullDisk(WrappedNodeFault):
    """A full disk: a leader hands over, a follower stops acknowledging, and both recover."""

    name = "full-disk"
    description = "files of one node temporarily cannot grow (ENOSPC)"
    disables_node = True
    durations = ((1.0, 2.5), (2.5, 6.0))

    @classmethod
    def prepare(cls, context: FaultContext) -> None:
        """Configure small journal files, so that nodes allocate space often."""
        super().prepare(context)
        add_flags(context, SMALL_SEGMENTS)

    def start(self) -> None:
        self.choose(leader=0.6)
        self.control.full = True


class ReadError(WrappedNodeFault):
    """Read errors during startup: the node must not start with incomplete data."""

    name = "read-error"
    description = "a node is killed and cannot read its journal at its first restart (EIO)"
    disables_node = exclusive = fatal = True
    durations = ((0.1, 0.5),)

    def start(self) -> None:
        self.context.nodes.kill(self.choose(leader=0.3))
        self.control.failing_reads = True
        self.start_and_expect_refusal("cannot continue")


class FlippedRead(WrappedNodeFault):
    """A flipped bit in data read during startup, which the node must detect. Files stay intact."""

    name = "flipped-read"
    description = "a node is killed and reads a flipped bit of its journal at the start"
    disables_node = exclusive = fatal = True
    durations = ((0.1, 0.5),)

    def start(self) -> None:
        self.context.nodes.kill(self.choose(leader=0.3))
        # Hit the header, which every file has in its first bytes.
        self.control.flipped_bit = 1 + self.random.randrange(64 * 8)
        self.start_and_expect_refusal(" at byte ")
