"""Combination of the problems and errors of several nodes."""

import re
from collections.abc import Iterable, Sequence

from raftcoord.client.errors import Unavailable
from raftcoord.errors import ClusterError, Forbidden, RaftcoordError, Unauthenticated

_DURATION = re.compile(r" for \d+ (?:s|min|h|d)\b")


def distinct_problems(problems: Iterable[str]) -> list[str]:
    """Return the problems without repetitions. Each node measures durations by itself."""
    first: dict[str, str] = {}
    for problem in problems:
        first.setdefault(_DURATION.sub("", problem), problem)
    return list(first.values())


def most_informative(errors: Sequence[RaftcoordError]) -> RaftcoordError:
    """Return the error to report if each node failed with one of these.

    A rejection of the caller comes first, because it remains when all nodes are back. Then comes
    any other response of a node. If no node responded, the error has the reason of each.
    """
    responses = [error for error in errors if not isinstance(error, Unavailable)]
    if responses:
        return min(responses, key=_rank)
    return Unavailable("; ".join(error.detail for error in errors), reason="unreachable")


def _rank(error: RaftcoordError) -> tuple[bool, bool]:
    return not isinstance(error, Unauthenticated | Forbidden), isinstance(error, ClusterError)
