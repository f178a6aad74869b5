"""Request ids in responses, and log lines for slow or failed requests.

A request keeps the id that its client supplied (`gateway.request_ids`). Otherwise it gets its
command's id in the Raft log, which every node knows: `n1-3-17` is command 17 since the third start
of n1. Reads are numbered separately: `n1-3-r5`.
"""

import logging
from collections.abc import Callable
from math import inf
from typing import Any

from raftcoord.consensus.slowness import RateLimitedLogger
from raftcoord.server.gateway.gateway import Gateway, Sent
from raftcoord.server.gateway.request_ids import HEADER
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.operations.telemetry.request_metrics import RequestMetrics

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
        self, gateway: Gateway, requests: RequestMetrics, slow: float, held_up: StallsSince
    ) -> None:
        self._gateway = gateway
        self._requests = requests
        self._slow = requests.slow = slow or inf
        requests.unusual = self._report
        self._held_up = held_up
        self._read_count = 0
        self._late, self._failed = RateLimitedLogger(), RateLimitedLogger()

    def header(self, request: Request) -> bytes:
        """Return the X-Request-Id header line for the response."""
        if not request.id and request.sent is not None:  # the common case, kept cheap
            return self._gateway.submissions.header % request.sent.seq
        return f"{HEADER}: {self.name(request)}\r\n".encode()

    def name(self, request: Request) -> str:
        """Return the request's id, assigning one if necessary."""
        if not request.id:
            if request.sent is not None:
                request.id = self._command_id(request.sent)
            else:
                self._read_count += 1
                request.id = f"{self._gateway.submissions.prefix}r{self._read_count}"
        return request.id

    def _command_id(self, sent: Sent) -> str:
        """Return a command's id in the audit log and on other nodes."""
        return f"{self._gateway.submissions.prefix}{sent.seq}"

    def _report(self, request: Request, response: Response, took: float) -> None:
        if response.status >= 500:
            self._log_failed(request, response, took)
        else:
            self._log_slow(request, response, took)

    def _log_slow(self, request: Request, response: Response, took: float) -> None:
        waited = request.waited + (0.0 if request.sent is None else request.sent.waited())
        if took - waited > self._slow and self._late.passes(self._requests.now()):
            about = self._fields(request, response, took, waited)
            self._late.say(logging.WARNING, "slow request", about)

    def _log_failed(self, request: Request, response: Response, took: float) -> None:
        if request.route is not None and request.route.is_probe:
            return
        problem = response.value
        problem["request_id"] = self.name(request)
        if self._failed.passes(self._requests.now()):
            about = self._fields(request, response, took, request.waited)
            about |= {key: problem[key] for key in ("type", "incident") if key in problem}
            self._failed.say(logging.WARNING, "request failed", about)

    def _fields(
        self, request: Request, response: Response, took: float, waited: float
    ) -> dict[str, Any]:
        ids, spent = {"request": self.name(request)}, {"waited": waited, "queued": request.queued}
        if request.sent is not None:
            if (command := self._command_id(request.sent)) != request.id:
                ids["command"] = command
            spent["no_leader"] = request.sent.idle()
        spent |= self._held_up(request.began)
        return {
            **ids,
            "method": request.method,
            "path": request.logged_path[:300],
            "status": response.status,
            "seconds": round(took, 3),
            **{what: round(seconds, 3) for what, seconds in spent.items() if seconds},
        }
