"""Everything that the safety judges forgive, each with the sentence of the manual that permits it.

An allowance is time that is added to a promised bound, or a case that is not judged. One that the
manual does not state would hide a bug, so a test looks up each quote. The harness's resolution,
such as its tick or the rounding to milliseconds, is no allowance, and is defined where it is used.
"""

from __future__ import annotations

from typing import Any

RATE_ERROR = 0.01
"""Fraction by which a node's clock may run fast or slow. No simulated drift is larger.

Manual: operate/failures.md: "monotonic clocks run within 1 % of real time"
"""

PAUSE_COST = 0.5
"""Seconds of cluster time that a pause of the leader may count as. It may also count as none.

Manual: internals/consensus.md: "a pause of the leader costs a lease at most half a second"
"""

LEASE_TOLERANCE = 0.05
"""Seconds by which a response may overstate what is left of a lease.

Manual: reference/locks.md: "minus 50 ms"
"""


def has_broken_clock(world: Any) -> bool:
    """Return whether a monotonic clock has jumped, stopped, or drifted by more than `RATE_ERROR`.

    Durations are then not judged, because the nodes have no other measure of them.

    Manual: operate/failures.md: "monotonic clocks run within 1 % of real time"
    """
    return not world.clocks_honest


def stall_cost(usual_commit: float) -> float:
    """Return the seconds for which cluster time may run on while nothing commits.

    Args:
        usual_commit: seconds that commits took before the stall. An earlier stall is not usual.

    Manual: operate/failures.md: "leases stop counting down after one second, or after three usual
    commit times if that is longer."
    """
    return max(1.0, 3 * usual_commit)


def may_stop_clock(waited: float) -> bool:
    """Return whether cluster time may have stopped after a write has waited this many seconds.

    Manual: operate/failures.md: "each slow commit may count as only a second"
    """
    return waited * (1 + RATE_ERROR) > 1.0


def counts_as_durable(*, is_damaged: bool, was_in_memory: bool) -> bool:
    """Return whether an entry or vote counts as durable although a journal does not show it.

    A node cannot know at once that its disk has damaged a record, or that its folder is gone, so it
    still acknowledges the record.

    Args:
        is_damaged: whether the process's journal has an unreadable record, which may hide it.
        was_in_memory: whether that process got as far as this entry, or the term of this vote.

    Manual: operate/failures.md: "A running node's file is damaged. | The node [replaces it]"
    """
    return is_damaged and was_in_memory
