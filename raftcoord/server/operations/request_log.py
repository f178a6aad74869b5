"""What is said of single requests: the id in each answer, and a line in the log for those that took
long or could not be answered. All others are only counted.

A request is called what its caller calls it (`naming`). One without a name is called by the id that
its command has in the log (`submissions`), which every node can tell: `n1-3-17`, the 17th of the
third start of n1. Reads are numbered apart: `n1-3-r5`.
"""

import logging
from collections.abc import Callable
from math import inf
from typing import Any, Final

from raftcoord.consensus.slowness import RateLimitedLogger
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Handler
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.gateway.request_ids import HEADER
from raftcoord.server.operations.request_metrics import PendingRequest, RequestMetrics

_LOOKS: Final = ("/readyz",)
"""Whoever asks these wants to hear a no, as often as it is one."""

HeldUp = Callable[[float], dict[str, float]]
"""What took long at this node since then: as `consensus.slowness.Slowness.since`."""


class RequestLog:
    """The reports of one door.

    Args:
        slow: seconds, without those that it was to wait, from which on a request is; 0: none is.
        held_up: of this node.
    """

    def __init__(
        self,
        gateway: Gateway,
        requests: RequestMetrics,
        slow: float = 0.0,
        held_up: HeldUp = lambda began: {},
    ) -> None:
        self._gateway = gateway
        self._requests = requests
        self._slow = requests.slow = slow or inf
        requests.unusual = self._tell
        self._held_up = held_up
        self._others = 0
        self._late, self._failed = RateLimitedLogger(), RateLimitedLogger()

    def header(self, asked: PendingRequest) -> bytes:
        """The line of an answer that says which request it answers."""
        if not asked.id and asked.submission is not None:  # nearly always, so it is short
            return self._gateway.submissions.header % asked.submission.seq
        return f"{HEADER}: {self.name(asked)}\r\n".encode()

    def name(self, asked: PendingRequest) -> str:
        """What a request is called."""
        if not asked.id:
            if asked.submission is not None:
                asked.id = asked.submission.id
            else:
                self._others += 1
                asked.id = f"{self._gateway.submissions.prefix}r{self._others}"
        return asked.id

    def _tell(
        self, handler: Handler | None, answer: Response, asked: PendingRequest, took: float
    ) -> None:
        if answer.status >= 500:
            self._could_not(handler, answer, asked, took)
        else:
            self._took_long(answer, asked, took)

    def _took_long(self, answer: Response, asked: PendingRequest, took: float) -> None:
        waited = asked.waited + (0.0 if asked.wait is None else asked.wait.waited())
        if took - waited > self._slow and self._late.passes(self._requests.now()):
            about = self._about(answer, asked, took, waited)
            self._late.say(logging.WARNING, "slow request", about)

    def _could_not(
        self, handler: Handler | None, answer: Response, asked: PendingRequest, took: float
    ) -> None:
        route = self._requests.routes.get(handler) if handler is not None else None
        if route is not None and route.path in _LOOKS:
            return
        problem = answer.value
        problem["request_id"] = self.name(asked)
        if self._failed.passes(self._requests.now()):
            about = self._about(answer, asked, took, asked.waited)
            about |= {key: problem[key] for key in ("type", "incident") if key in problem}
            self._failed.say(logging.WARNING, "request without success", about)

    def _about(
        self, answer: Response, asked: PendingRequest, took: float, waited: float
    ) -> dict[str, Any]:
        method, target = asked.line()
        request = {"request": self.name(asked)}
        if asked.submission is not None and asked.submission.id != asked.id:
            request["command"] = asked.submission.id  # so the audit log and other nodes know it
        spent = {"waited": waited}
        if asked.submission is not None:
            spent["no_leader"] = asked.submission.idle()
        spent |= self._held_up(asked.began)
        return {
            **request,
            "method": method,
            "path": target.partition("?")[0][:300],  # a query may hold what frees a lock
            "status": answer.status,
            "seconds": round(took, 3),
            **{what: round(seconds, 3) for what, seconds in spent.items() if seconds},
        }
