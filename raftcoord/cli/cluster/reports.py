"""Combination of the problems and errors of several nodes."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal

from raftcoord.client.errors import Unavailable
from raftcoord.errors import ClusterError, Forbidden, RaftcoordError, Unauthenticated


def distinct_records(
    views: Iterable[Mapping[str, Any]], kind: Literal["problem", "warning"]
) -> list[dict[str, Any]]:
    """Return the problems or warnings of several nodes' /v1/cluster, without repetitions.

    Figures are not compared, because each node measures them by itself.
    """
    found: dict[object, dict[str, Any]] = {}
    for view in views:
        for record in view[f"{kind}_records"]:
            found.setdefault((record["code"], frozenset(record["subject"].items())), record)
    return list(found.values())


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
