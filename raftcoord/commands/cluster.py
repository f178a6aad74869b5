"""Commands that the leader issues for the whole cluster: its clock and its feature level."""

from typing import ClassVar

from raftcoord.commands.base import Command, Reply


class AdvanceClock(Command, frozen=True, tag="clock.advance"):
    """Command to advance the clock to a deadline. Ignored unless `term` is its entry's term."""

    internal: ClassVar[bool] = True
    term: int


class ClockAdvanced(Reply, frozen=True, tag="clock.advanced"):
    """Cluster time in milliseconds after the entry."""

    clock: int


class RaiseLevel(Command, frozen=True, tag="level.raise"):
    """Command to raise the feature level. A level below the current one has no effect.

    The leader appends it once every member supports `level`. The entry itself requires that level,
    so an older node stops here.
    """

    internal: ClassVar[bool] = True
    level: int


class LevelRaised(Reply, frozen=True, tag="level.raised"):
    """The cluster's feature level after the entry."""

    level: int
