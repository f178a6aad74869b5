"""Checker for sessions: they last while kept alive, never return, and have increasing ids."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.common.lifetimes import lost, session_lifetimes
from chaos.checkers.common.order import Observation, decreases, repeats
from chaos.checkers.common.responses import session_of
from chaos.checkers.violation import Violation, evidence
from chaos.history import History


def check(history: History) -> Iterator[Violation]:
    for lifetime in session_lifetimes(history).values():
        before, after = lifetime.witness()
        for item in lost(lifetime):
            text = f"{lifetime.name} was reported gone while it must have been alive"
            yield Violation("session lost or resurrected", text, evidence(before, item, after))
    seen = [
        Observation(item, session, created=True)
        for item in history.of("session.open")
        if item.ok and (session := session_of(item)) is not None
    ]
    for first, second in repeats(seen):
        text = f"session id {first.number} was assigned twice"
        yield Violation("session id repeated", text, evidence(first.operation, second.operation))
    for earlier, later in decreases(seen):
        text = f"session id {later.number} was assigned after {earlier.number}"
        yield Violation("session ids decrease", text, evidence(earlier.operation, later.operation))
