"""Starts nodes under the faulty wrapper and defines the base class of faults that use it."""

from __future__ import annotations

from pathlib import Path
from typing import ClassVar

from chaos.nemesis.fault import Fault, FaultContext, NotReached
from chaos.nemesis.faulty.control import Control
from raftcoord.local.commands.up import PROGRAM, node_program

PRODUCT = ["-m", "raftcoord"]
"""Last arguments of a command that runs raftcoord itself."""
SMALL_SEGMENTS = {"raft_segment_bytes": 64 << 10}
"""Flags that make a node allocate space often, so that it soon notices a full disk."""
FREQUENT_SNAPSHOTS = {"raft_snapshot_bytes": 256 << 10, "raft_keep_entries": 500}


def add_flags(context: FaultContext, flags: dict[str, int]) -> None:
    """Add `serve` flags to all nodes, unless already present."""
    for launch in context.nodes.launch.values():
        for name, value in flags.items():
            flag = f"--{name.replace('_', '-')}"
            if flag not in launch.flags:
                launch.flags += [flag, str(value)]


def control_file(context: FaultContext, node: str) -> Path:
    """Return the path of a wrapped node's control."""
    return context.folder / f"{node}.control"


def other_program() -> str | None:
    """Return an error message if the nodes run a program that cannot be wrapped."""
    if node_program()[-2:] == PRODUCT:
        return None
    return f"{PROGRAM} names a program other than raftcoord"


class WrappedNodeFault(Fault):
    """A disk or clock fault of a wrapped node. `fatal` is true if it makes the node exit."""

    fatal: ClassVar[bool] = False

    @classmethod
    def unsupported_reason(cls) -> str | None:
        return other_program()

    @classmethod
    def prepare(cls, context: FaultContext) -> None:
        """Make all nodes start under the wrapper, each with its own control file."""
        for node, launch in context.nodes.launch.items():
            if launch.program[-2:] == PRODUCT:
                file = str(control_file(context, node))
                launch.program[-2:] = ["-m", "chaos.nemesis.faulty.node", "--control", file, "--"]

    @property
    def node(self) -> str:
        """The affected node."""
        return self.nodes[0]

    @property
    def control(self) -> Control:
        """The affected node's control."""
        return self.control_of(self.node)

    def control_of(self, node: str) -> Control:
        """Return the control of any node."""
        return Control.open(control_file(self.context, node))

    def stop(self) -> None:
        """Clear the fault and restart the node if the fault made it exit."""
        self.control.heal_disk()
        if self.fatal and not self.context.nodes.children[self.node].alive:
            self.context.nodes.start(self.node)

    def abort(self) -> None:
        """Clear the fault, because a node with a stalled disk cannot shut down."""
        for node in self.nodes:
            self.control_of(node).heal_disk()

    def start_and_expect_refusal(self, reason: str) -> None:
        """Start the stopped node, which must exit for this reason. Raises NotReached otherwise."""
        self.context.nodes.start(self.node, may_exit=True)
        self.wait_for_exit(reason)

    def wait_for_exit(self, *reasons: str) -> None:
        """Wait for the node to exit with one of `reasons` in its last log line.

        Raises NotReached otherwise.
        """
        child = self.context.nodes.children[self.node]
        self.context.wait(lambda: not child.alive, f"{self.node} did not exit")
        self.context.poll()  # the last line may still be in a collector's pipe
        message = child.last_line()
        if not any(reason in message for reason in reasons):
            raise NotReached(f"{self.node} exited for an unexpected reason: {message}")
