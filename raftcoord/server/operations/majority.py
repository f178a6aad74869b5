"""The rule for stopping a node: the other voters must include a connected majority.

The command line applies it too, so this module imports nothing of the server.
"""

from collections.abc import Mapping
from itertools import combinations


def connected_majority(views: Mapping[str, frozenset[str]], voters: int) -> tuple[str, ...]:
    """Return a majority in which each voter sees all as available; empty if there is none.

    One voter that reaches a majority is not enough: it cannot be elected if its log is shorter than
    another's (Raft §5.4.1). Both ends must report a connection, because one end may be half open.

    Args:
        views: the available voters as seen by each candidate for the majority.
        voters: number of voters in the cluster.
    """
    groups = combinations(sorted(views), voters // 2 + 1)
    return next((group for group in groups if all(views[one] >= set(group) for one in group)), ())


def missing_connections(views: Mapping[str, frozenset[str]]) -> list[str]:
    """Describe each pair of these voters in which one does not see the other as available."""
    return [
        f"{one} and {other} are not connected"
        for one, other in combinations(sorted(views), 2)
        if other not in views[one] or one not in views[other]
    ]
