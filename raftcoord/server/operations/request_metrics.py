"""Which requests were answered, how, and how fast."""

import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from math import inf
from typing import Any, NamedTuple, Protocol

from raftcoord.consensus.timing import Timing
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Handler, Route
from raftcoord.server.gateway.in_flight import Member, Submission
from raftcoord.server.gateway.waiters import AcquireWait


class Counted(NamedTuple):
    """The answers of one status to one route; of none, where nothing is at the path."""

    route: Route | None
    status: int
    timing: Timing


class PendingRequest(Protocol):
    """A request, as far as the log may want to know of it.

    began: by the clock of `RequestMetrics`. id: what it is called, once it is called anything.
    submission: its command, where it has one. wait: where it acquires something. waited: seconds
    that it was to wait otherwise.
    """

    id: str

    @property
    def began(self) -> float: ...
    @property
    def submission(self) -> Submission | Member | None: ...
    @property
    def wait(self) -> AcquireWait | None: ...
    @property
    def waited(self) -> float: ...

    def line(self) -> tuple[str, str]:
        """Its method and its target."""


Unusual = Callable[[Handler | None, Response, PendingRequest, float], None]
"""Is told of a request, and of how many seconds it took."""


class RequestMetrics:
    """The requests of this node's door. Every one passes here: it costs 0.75 µs of some 115, on
    a busy machine.

    Args:
        now: seconds of a clock that never falls.

    Attributes:
        routes: by their handlers.
        timings: durations of requests, by handler and status.
        unusual: is told of those that took more than `slow` seconds, or had no success (`reports`).
    """

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self.now = now
        self.routes: Mapping[Handler, Route] = {}
        self.timings: defaultdict[tuple[Any, int], Timing] = defaultdict(Timing)
        self.slow = inf
        self.unusual: Unusual = lambda *_: None

    def answered(self, handler: Handler | None, answer: Response, asked: PendingRequest) -> None:
        """One more has its answer."""
        status = answer.status
        took = self.now() - asked.began
        self.timings[handler, status].add(took)
        if took > self.slow or status >= 500:
            self.unusual(handler, answer, asked, took)

    def counted(self) -> Iterator[Counted]:
        """All that was counted."""
        for (handler, status), timing in self.timings.items():
            yield Counted(self.routes.get(handler), status, timing)
