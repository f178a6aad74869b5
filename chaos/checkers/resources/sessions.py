"""Model of a session: it lasts while it is kept alive, and never returns once it has ended.

Nearly every kind of request can name a session, so the model is a lifetime instead of a search. The
other models ask it when a session can have ended.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.common.cache import per_history
from chaos.checkers.common.clocks import clocks_of
from chaos.checkers.common.lifetimes import Lifetime, lost
from chaos.checkers.common.responses import is_empty_wait, session_of
from chaos.checkers.violation import Violation, evidence
from chaos.history import FOREVER, History, Operation


def check(history: History) -> Iterator[Violation]:
    for lifetime in session_lifetimes(history).values():
        before, after = lifetime.witness()
        for item in lost(lifetime):
            text = f"{lifetime.name} was reported gone while it must have been alive"
            yield Violation("session lost or resurrected", text, evidence(before, item, after))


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
    if item.kind == "run.step" or is_empty_wait(item):
        return  # a step counts even if its session has ended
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


class SessionEnds:
    """Earliest and latest end of each session, and thus of everything it holds."""

    def __init__(self, history: History) -> None:
        self._earliest: dict[int, int] = {}
        self._gone: dict[int, int] = {}
        self._closed: dict[int, int] = {}
        for session, lifetime in session_lifetimes(history).items():
            self._earliest[session] = lifetime.last()
            self._gone[session] = min((item.end for item in lifetime.gone), default=FOREVER)
            closes = (
                item.end for item in lifetime.gone if item.kind == "session.close" and item.ok
            )
            self._closed[session] = min(closes, default=FOREVER)

    def earliest(self, session: int | None) -> int:
        """Return the session's earliest end; `FOREVER` for None."""
        return FOREVER if session is None else self._earliest.get(session, 0)

    def gone(self, session: int | None) -> int:
        """Return the time by which the session had certainly ended."""
        return FOREVER if session is None else self._gone.get(session, FOREVER)

    def closed(self, session: int | None) -> int:
        """Return the time by which it had been closed and its resources released."""
        return FOREVER if session is None else self._closed.get(session, FOREVER)


session_ends = per_history(SessionEnds)
