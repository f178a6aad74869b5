"""Starts nodes under the faulty wrapper and defines the base class of faults that use it."""

from __future__ import annotations

import os
import shlex
import time
from functools import cache
from pathlib import Path
from typing import ClassVar

from chaos.nemesis.fault import CannotInject, Fault, FaultContext, NotReached
from chaos.nemesis.faulty.control import Control
from cluster.commands.up import PROGRAM
from cluster.supervision.member import last_line

PRODUCT = ["-m", "raftcoord"]
"""Last arguments of a command that runs raftcoord itself."""


def wrap(context: FaultContext) -> None:
    """Make all nodes start under the wrapper, each with its own control file.

    Raises CannotInject if the nodes run a program other than raftcoord.
    """
    for node, launch in context.nodes.launch.items():
        file = _file(context, node)
        if file.exists():
            continue
        if launch.program[-2:] != PRODUCT:
            program = " ".join(launch.program)
            raise CannotInject(f"faults of the disk and clock need raftcoord, not `{program}`")
        file.parent.mkdir(exist_ok=True)
        Control(file, create=True)
        words = ["-m", "chaos.nemesis.faulty.node", "--control", str(file), "--"]
        launch.program = [*launch.program[:-2], *words]


def control_of(context: FaultContext, node: str) -> Control:
    """Return the control of a wrapped node."""
    return _opened(_file(context, node))


def _file(context: FaultContext, node: str) -> Path:
    return context.folder / "faulty" / node


@cache
def _opened(file: Path) -> Control:
    return Control(file)


def add_flags(context: FaultContext, **flags: int) -> None:
    """Add `serve` flags to all nodes, unless already present."""
    for launch in context.nodes.launch.values():
        for name, value in flags.items():
            flag = f"--{name.replace('_', '-')}"
            if flag not in launch.flags:
                launch.flags += [flag, str(value)]


def other_program() -> str | None:
    """Return an error message if the nodes run a program that cannot be wrapped."""
    program = shlex.split(os.environ.get(PROGRAM, ""))
    if not program or program[-2:] == PRODUCT:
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
        wrap(context)

    @property
    def node(self) -> str:
        """The affected node."""
        return self.nodes[0]

    @property
    def control(self) -> Control:
        """The affected node's control."""
        return control_of(self.context, self.node)

    def stop(self) -> None:
        """Clear the fault and restart the node if the fault made it exit."""
        if not self.nodes:
            return  # never started
        self.control.clear()
        if self.fatal and not self.context.nodes.running(self.node):
            self.context.nodes.start(self.node)

    def abort(self) -> None:
        """Clear the fault, because a node with a stalled disk cannot shut down."""
        for node in self.nodes:
            control_of(self.context, node).clear()

    def choose(self, *, leader: float) -> str:
        """Select the target: the leader with probability `leader`, otherwise a follower."""
        node = self.leader() if self.random.random() < leader else self.follower()
        self.nodes = (node,)
        self.at = time.monotonic_ns()
        return node

    def wait_for_exit(self, *reasons: str) -> None:
        """Wait for the node to exit with one of `reasons` in its last log line.

        Raises NotReached otherwise.
        """
        node = self.node
        self.context.wait(lambda: not self.context.nodes.running(node), f"{node} did not exit")
        message = last_line(self.context.nodes.place(node).log)
        if not any(reason in message for reason in reasons):
            raise NotReached(f"{node} exited for an unexpected reason: {message}")
