"""Checks that a history is meaningful: no unexpected errors, and requests did succeed."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.common.responses import is_write
from chaos.checkers.violation import Violation, evidence
from chaos.history import History, Operation
from raftcoord.errors import ERRORS

ENOUGH_CHANCES = 50
"""Attempts that timed out or were rejected on merit, after which a kind without a success fails."""
ENOUGH_ATTEMPTS = 500
"""The same limit for attempts with any outcome. It is higher because a short run can be unavailable
or overloaded for most of its time, and clients retry quickly then.
"""
ALLOWED = frozenset(("unknown-participant",))
"""Expected client errors: workloads vote in transactions of which they only know the id."""
RIGHTS = "rights."
"""Prefix of the operations that deliberately exceed their permissions."""


def check_responses(history: History) -> Iterator[Violation]:
    """Check that no response reports a malformed request or an internal error."""
    seen: set[tuple[str, str | None]] = set()
    for item in history.operations:
        if item.status is None or (item.kind, item.slug) in seen:
            continue
        error = ERRORS.get(item.slug or "")
        blamed = error is not None and error.blame == "caller" and item.slug not in ALLOWED
        blamed = blamed and not (item.kind.startswith(RIGHTS) and item.status in (401, 403, 404))
        blamed = blamed and not _is_forbidden_worker(item)
        wrong = blamed or item.slug == "internal-error"
        nameless = not item.ok and error is None
        if wrong or nameless:
            seen.add((item.kind, item.slug))
            text = f"{item.kind} returned status {item.status}, {item.slug or 'no slug'}"
            yield Violation("unexpected answer", text, evidence(item))


def check_coverage(history: History) -> Iterator[Violation]:
    """Check that every kind of request was acknowledged at least once."""
    counts = history.counts()
    if not any(counts[kind]["ok"] for kind in counts if is_write(kind)):
        yield Violation("nothing acknowledged", "no write was acknowledged in this history")
        return
    for kind, outcomes in counts.items():
        if outcomes["ok"]:
            continue
        attempts = list(history.of(kind))
        if any(map(_may_stay_rejected, attempts)):
            continue
        chances = outcomes["unknown"] + sum(map(_is_rejected_on_merit, attempts))
        if chances >= ENOUGH_CHANCES or len(attempts) >= ENOUGH_ATTEMPTS:
            text = f"{kind} was tried {len(attempts)} times and never acknowledged"
            yield Violation("nothing acknowledged", text, evidence(*attempts[:3]))


def _may_stay_rejected(item: Operation) -> bool:
    """Return whether a full budget or a low feature level rejected it; both can last a run."""
    reasons = "memory", "share", "window"
    is_full = item.slug == "limit-reached" and item.answer.get("reason") in reasons
    return is_full or item.slug == "upgrade-unfinished"


def _is_forbidden_worker(item: Operation) -> bool:
    """Return whether a worker with a team's credential was rejected. It often lacks a rule."""
    is_of_team = item.kind.startswith("run.") and "credential" in item.arguments
    return is_of_team and item.slug == "forbidden"


def _is_rejected_on_merit(item: Operation) -> bool:
    error = ERRORS.get(item.slug or "")
    return error is not None and error.blame in ("caller", "state")
