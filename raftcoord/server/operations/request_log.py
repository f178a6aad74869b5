"""Request ids in responses, and log lines for slow or failed requests.

A request keeps the id that its client supplied (`gateway.request_ids`). Otherwise it gets its
command's id in the Raft log, which every node knows: `n1-3-17` is command 17 since the third start
of n1. Reads are numbered separately: `n1-3-r5`.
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
"""Paths for which a 5xx status is a normal response and is not logged."""

HeldUp = Callable[[float], dict[str, float]]
"""Function that returns the durations of this node's slow operations since a given time."""


class RequestLog:
    """Logger of one node's slow and failed requests.

    Args:
        slow: seconds after which a request is slow, excluding any wait that the client asked for; 0
            disables logging of slow requests.
        held_up: see `StallsSince`.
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
        """Return the X-Request-Id header line for the response."""
        if not asked.id and asked.submission is not None:  # the common case, kept cheap
            return self._gateway.submissions.header % asked.submission.seq
        return f"{HEADER}: {self.name(asked)}\r\n".encode()

    def name(self, asked: PendingRequest) -> str:
        """Return the request's id, assigning one if necessary."""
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
            request["command"] = asked.submission.id  # its id in the audit log and on other nodes
        spent = {"waited": waited}
        if asked.submission is not None:
            spent["no_leader"] = asked.submission.idle()
        spent |= self._held_up(asked.began)
        return {
            **request,
            "method": method,
            "path": target.partition("?")[0][:300],  # the query may contain a lock's secret value
            "status": answer.status,
            "seconds": round(took, 3),
            **{what: round(seconds, 3) for what, seconds in spent.items() if seconds},
        }
