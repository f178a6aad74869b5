"""Combination of the problems and errors of several nodes."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal

from raftcoord.client.errors import Unavailable
from raftcoord.errors import ClusterError, Forbidden, RaftcoordError, Unauthenticated

_DURATION = re.compile(r" for \d+ (?:s|min|h|d)\b")


def distinct_records(
    views: Iterable[Mapping[str, Any]], kind: Literal["problem", "warning"]
) -> list[dict[str, Any]]:
    """Return the problems or warnings of several nodes' /v1/cluster, without repetitions.

    A node before 0.4.0 reports only texts. They come last, as records with the code None, and are
    compared without their durations, which each node measures by itself.
    """
    found: dict[object, dict[str, Any]] = {}
    covered: set[str] = set()
    texts: list[str] = []
    for view in views:
        texts += view.get(f"{kind}s", ())
        for record in view.get(f"{kind}_records", ()):
            found.setdefault((record["code"], frozenset(record["subject"].items())), record)
            covered.add(_DURATION.sub("", record["text"]))
    for text in texts:
        if (key := _DURATION.sub("", text)) not in covered:
            found.setdefault(key, {"code": None, "subject": {}, "figures": {}, "text": text})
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
