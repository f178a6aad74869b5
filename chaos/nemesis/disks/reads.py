"""Reads that fail or lie. A node reads its data when it starts, so that is when it meets them."""

from __future__ import annotations

from chaos.nemesis.faulty.control import JOURNAL
from chaos.nemesis.faulty.wrapping import WrappedNodeFault


class ReadError(WrappedNodeFault):
    """Read errors during startup: the node must not start with incomplete data."""

    name = "read-error"
    description = "a node is killed and cannot read its journal at its first restart (EIO)"
    disables_node = exclusive = fatal = True
    durations = ((0.1, 0.5),)

    def start(self) -> None:
        node = self.choose(leader=0.3)
        self.context.nodes.kill(node)
        self.control.fail_reads(where=JOURNAL)
        self.context.nodes.start(node)
        self.context.nodes.expect_exit(node)
        self.wait_for_exit("cannot go on")


class FlippedRead(WrappedNodeFault):
    """A flipped bit in data read during startup, which the node must detect. Files stay intact."""

    name = "flipped-read"
    description = "a node is killed and reads a flipped bit of its journal at the start"
    disables_node = exclusive = fatal = True
    durations = ((0.1, 0.5),)

    def start(self) -> None:
        node = self.choose(leader=0.3)
        self.context.nodes.kill(node)
        # Hit the header, which every file has in its first bytes.
        self.control.flip_reads(self.random.randrange(64 * 8), where=JOURNAL)
        self.context.nodes.start(node)
        self.context.nodes.expect_exit(node)
        self.wait_for_exit(" at byte ")
