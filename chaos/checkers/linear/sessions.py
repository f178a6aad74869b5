"""When the sessions of a history can have ended; what they hold ends with them."""

from __future__ import annotations

from chaos.checkers.common.cache import per_history
from chaos.checkers.resources.sessions import session_lifetimes
from chaos.history import FOREVER, History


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
