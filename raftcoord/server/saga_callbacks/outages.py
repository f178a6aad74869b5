"""Log lines about endpoints that fail and recover.

An endpoint gets at most one warning per minute, and one line when it recovers after a warning. The
warnings of all endpoints share a further limit, because a URL may contain an id.
"""

import logging
import re
from dataclasses import dataclass

from raftcoord.consensus.slowness import RateLimitedLogger
from raftcoord.server.saga_callbacks.urls import endpoint

_log = logging.getLogger("raftcoord.callbacks")

WARNING_INTERVAL = 60.0
MAX_ENDPOINTS = 1_024
"""Endpoints that are remembered; the one with the oldest warning is forgotten first."""
_QUERY = re.compile(r"\?\S+")


@dataclass(slots=True)
class _Outage:
    """Failures of one endpoint.

    Attributes:
        failures: failed requests since the last line.
        recovered: the last line reported a recovery.
    """

    warned_at: float
    failures: int = 0
    recovered: bool = False


class OutageLog:
    """Rate-limited log of failing endpoints. Times are monotonic and in seconds."""

    def __init__(self) -> None:
        self._outages: dict[str, _Outage] = {}
        self._lines = RateLimitedLogger()

    def failed(self, url: str, number: int, participant: str, problem: str, now: float) -> None:
        """Count a failed request of a transaction, and warn unless a limit forbids it."""
        name = endpoint(url)
        outage = self._outages.get(name) or _Outage(now - 2 * WARNING_INTERVAL)
        outage.failures += 1
        if now - outage.warned_at < WARNING_INTERVAL or not self._lines.passes(now):
            return
        # A query may hold a token, and the error for a malformed response may quote it.
        about = {"url": name, "participant": participant, "transaction": number}
        about |= {"failures": outage.failures, "error": _QUERY.sub("", problem)}
        _log.warning("requests to a participant fail", extra={"about": about})
        self._outages.pop(name, None)
        self._outages[name] = _Outage(now)
        if len(self._outages) > MAX_ENDPOINTS:
            del self._outages[next(iter(self._outages))]

    def succeeded(self, url: str) -> None:
        """Report the recovery of an endpoint if the last line about it was a warning."""
        outage = self._outages.get(name := endpoint(url))
        if outage is not None and not outage.recovered:
            about = {"url": name, "failures": outage.failures}
            _log.info("requests to a participant succeed again", extra={"about": about})
            outage.recovered, outage.failures = True, 0
