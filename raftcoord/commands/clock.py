"""Commands that the leader issues for the whole cluster: its clock and its feature level."""

from raftcoord.commands.base import Command, Reply


class AdvanceClock(Command, frozen=True, tag="clock.advance"):
    """Command to advance the clock to a deadline. Ignored unless `term` is its entry's term."""

    term: int


class ClockAdvanced(Reply, frozen=True, tag="clock.advanced"):
    """Cluster time in milliseconds after the entry."""

    clock: int
