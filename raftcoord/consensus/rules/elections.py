"""Voting rules, as pure functions.

Sources: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (Raft), §5.2
and §5.4.1; Ongaro's dissertation, §4.2.3 (disruptive servers), §9.6 (pre-vote) and §3.10
(leadership transfer).
"""

from collections.abc import Collection

import msgspec


class LogEnd(msgspec.Struct, frozen=True, order=True, gc=False):
    """Position of a log's last entry, ordered by term and then by index (§5.4.1)."""

    term: int
    index: int


def is_quorum(ids: Collection[str], voters: frozenset[str]) -> bool:
    """Return whether `ids` includes a majority of `voters`. Other ids do not count."""
    return 2 * len(voters.intersection(ids)) > len(voters)


def grants_pre_vote(
    *, next_term: int, term: int, mine: LogEnd, theirs: LogEnd, leader_heard: bool
) -> bool:
    """Return whether this node would vote in `next_term` (dissertation §9.6).

    Args:
        leader_heard: this node is the leader, or has heard from it within the minimum election
            timeout. This keeps a partitioned node from deposing a live leader (dissertation
            §4.2.3). A vote in that time counts too: its candidate may be about to lead.
    """
    return next_term > term and not leader_heard and theirs >= mine


def grants_vote(
    *,
    request_term: int,
    term: int,
    voted_for: str | None,
    candidate: str,
    mine: LogEnd,
    theirs: LogEnd,
) -> bool:
    """Return whether this node votes for `candidate` in the current term (§5.2, §5.4.1)."""
    return request_term == term and voted_for in (None, candidate) and theirs >= mine


def stagger(me: str, voters: Collection[str], lost_leader: str, step: float) -> float:
    """Return the seconds to wait before campaigning after the leader's connection has closed.

    All followers see the close at nearly the same moment, so they are ranked by id to avoid a split
    vote. The first waits a sixth of a step, to let the others see the close too.
    """
    rank = sum(1 for voter in voters if voter < me and voter != lost_leader)
    return step / 6 + rank * step
