"""Reads that fail or lie. A node reads its data when it starts, so that is when it meets them."""

from __future__ import annotations

from chaos.nemesis.faulty_control import JOURNAL
from chaos.nemesis.faulty_nodes import FaultyFault


class ReadError(FaultyFault):
    """Read errors during startup: the node must not start with incomplete data."""

    name = "read-error"
    about = "a node is killed and cannot read its journal at its first restart (EIO)"
    takes = alone = ends = True
    spans = ((0.1, 0.5),)

    def start(self) -> None:
        node = self.choose(leader=0.3)
        self.site.nodes.kill(node)
        self.control.fail_reads(where=JOURNAL)
        self.site.nodes.start(node)
        self.site.nodes.expect_end(node)
        self.until_ended("cannot go on")


class FlippedRead(FaultyFault):
    """A flipped bit in data read during startup, which the node must detect. Files stay intact."""

    name = "flipped-read"
    about = "a node is killed and reads a flipped bit of its journal at the start"
    takes = alone = ends = True
    spans = ((0.1, 0.5),)

    def start(self) -> None:
        node = self.choose(leader=0.3)
        self.site.nodes.kill(node)
        # Hit the header, which every file has in its first bytes.
        self.control.flip_reads(self.random.randrange(64 * 8), where=JOURNAL)
        self.site.nodes.start(node)
        self.site.nodes.expect_end(node)
        self.until_ended(" at byte ")
