"""Checker for sessions: they last while kept alive, never return, and have increasing ids."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.common.cache import per_history
from chaos.checkers.common.clocks import clocks_of
from chaos.checkers.common.lifetimes import Lifetime, lost
from chaos.checkers.common.order import Observation, decreases, repeats
from chaos.checkers.common.responses import session_of
from chaos.checkers.violation import Violation, evidence
from chaos.history import History, Operation


@per_history
def session_lifetimes(history: History) -> dict[int, Lifetime]:
    """Return the lifetime of each session with an acknowledged open.

    Any successful request that names a session proves it alive; `session-gone` proves it ended.
    """
    lifetimes: dict[int, Lifetime] = {}
    lengths: dict[int, float] = {}
    clocks = clocks_of(history)
    for item in history.of("session.open"):
        session = session_of(item)
        if item.ok and session is not None:
            lifetime = lifetimes.setdefault(session, Lifetime(f"session {session}", clocks=clocks))
            lifetime.alive.append(item)
            lengths[session] = float(item.arguments["ttl"])
            lifetime.leases.append((item, lengths[session]))
    for item in history.operations:
        session = session_of(item)
        if session in lifetimes and item.kind != "session.open":
            _record_session_use(lifetimes[session], item, lengths[session])
    return lifetimes


def _record_session_use(lifetime: Lifetime, item: Operation, length: float) -> None:
    if item.ok:
        lifetime.alive.append(item)
    elif item.slug in ("unknown-session", "session-gone"):
        lifetime.gone.append(item)
    if item.kind == "session.keepalive":
        lifetime.leases.append((item, length))
    if item.kind == "session.close":
        if item.ok:
            lifetime.gone.append(item)
        if item.may_have_run:
            lifetime.enders.append(item)


def check(history: History) -> Iterator[Violation]:
    for lifetime in session_lifetimes(history).values():
        before, behind = lifetime.witness()
        for item in lost(lifetime):
            text = f"{lifetime.name} was reported gone while it must have been alive"
            yield Violation("session lost or resurrected", text, evidence(before, item, behind))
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
