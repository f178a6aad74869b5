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

_PROBES: Final = ("/readyz",)
"""Paths for which a 5xx status is a normal response and is not logged."""

StallsSince = Callable[[float], dict[str, float]]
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
        held_up: StallsSince = lambda began: {},
    ) -> None:
        self._gateway = gateway
        self._requests = requests
        self._slow = requests.slow = slow or inf
        requests.unusual = self._report
        self._held_up = held_up
        self._read_count = 0
        self._late, self._failed = RateLimitedLogger(), RateLimitedLogger()

    def header(self, request: PendingRequest) -> bytes:
        """Return the X-Request-Id header line for the response."""
        if not request.id and request.submission is not None:  # the common case, kept cheap
            return self._gateway.submissions.header % request.submission.seq
        return f"{HEADER}: {self.name(request)}\r\n".encode()

    def name(self, request: PendingRequest) -> str:
        """Return the request's id, assigning one if necessary."""
        if not request.id:
            if request.submission is not None:
                request.id = request.submission.id
            else:
                self._read_count += 1
                request.id = f"{self._gateway.submissions.prefix}r{self._read_count}"
        return request.id

    def _report(
        self, handler: Handler | None, response: Response, request: PendingRequest, took: float
    ) -> None:
        if response.status >= 500:
            self._log_failed(handler, response, request, took)
        else:
            self._log_slow(response, request, took)

    def _log_slow(self, response: Response, request: PendingRequest, took: float) -> None:
        waited = request.waited + (0.0 if request.wait is None else request.wait.waited())
        if took - waited > self._slow and self._late.passes(self._requests.now()):
            about = self._fields(response, request, took, waited)
            self._late.say(logging.WARNING, "slow request", about)

    def _log_failed(
        self, handler: Handler | None, response: Response, request: PendingRequest, took: float
    ) -> None:
        route = self._requests.routes.get(handler) if handler is not None else None
        if route is not None and route.path in _PROBES:
            return
        problem = response.value
        problem["request_id"] = self.name(request)
        if self._failed.passes(self._requests.now()):
            about = self._fields(response, request, took, request.waited)
            about |= {key: problem[key] for key in ("type", "incident") if key in problem}
            self._failed.say(logging.WARNING, "request failed", about)

    def _fields(
        self, response: Response, request: PendingRequest, took: float, waited: float
    ) -> dict[str, Any]:
        method, target = request.line()
        ids = {"request": self.name(request)}
        if request.submission is not None and request.submission.id != request.id:
            ids["command"] = request.submission.id  # its id in the audit log and on other nodes
        spent = {"waited": waited}
        if request.submission is not None:
            spent["no_leader"] = request.submission.idle()
        spent |= self._held_up(request.began)
        return {
            **ids,
            "method": method,
            "path": target.partition("?")[0][:300],  # the query may contain a lock's secret value
            "status": response.status,
            "seconds": round(took, 3),
            **{what: round(seconds, 3) for what, seconds in spent.items() if seconds},
        }
