"""Test harness: a leader with a `DecisionNotifier` and fake receivers, in virtual time."""

import asyncio
import selectors
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

import msgspec

from raftcoord.commands import (
    LEVELS,
    AdvanceClock,
    AnyCommand,
    BeginTransaction,
    CallbackOptions,
)
from raftcoord.machine.machine import Applied, Machine
from raftcoord.machine.transactions.views import TransactionView
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.saga_callbacks.notifier import DecisionNotifier
from raftcoord.server.saga_callbacks.sender import HttpRequest, HttpResponse, NotDelivered
from raftcoord.server.saga_callbacks.urls import AllowList
from tests.machine.helpers import check_indexes
from tests.server.controlled import ControlledNode
from tests.server.harness import start_at

SECRET = b"known to the receivers"
NOON = 1_800_000_000

Handler = Callable[[dict[str, Any]], Awaitable[HttpResponse]]


class _SkippingSelector(selectors.DefaultSelector):  # type: ignore[misc,valid-type]
    """Selector that advances virtual time instead of blocking."""

    skipped = 0.0

    def select(self, timeout: float | None = None) -> Any:
        ready = super().select(0)
        if not ready and timeout:
            self.skipped += timeout
        return ready


def in_skipped_time(test: Callable[[], Awaitable[None]]) -> Callable[[], None]:
    """Run an async test on a loop that jumps to its next timer instead of sleeping."""

    def run() -> None:
        selector = _SkippingSelector()
        loop = asyncio.SelectorEventLoop(selector)
        loop.time = lambda: selector.skipped  # type: ignore[method-assign]
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(test())  # type: ignore[arg-type]

    run.__name__ = test.__name__
    run.__doc__ = test.__doc__
    return run


class LeaderNode(ControlledNode):
    """Node with test-controlled leadership that uses the loop's time as cluster time."""

    leads = True

    @property
    def cluster_time(self) -> int:
        return round(asyncio.get_running_loop().time() * 1000)

    def append(self, payload: bytes, *callbacks: Any) -> None:
        self.time = self.cluster_time
        super().append(payload, *callbacks)


class FakeSender:
    """Fake `Sender` with scripted responses.

    Attributes:
        responses: maps a URL to a status, a response, a delivery error message, a handler that is
            subject to the request's timeout, or None to hang for a day.
        received: (start time, URL, message) of each request.
        max_concurrent: highest number of concurrent requests.
        cancelled: number of requests that the notifier cancelled.
    """

    def __init__(self) -> None:
        self.responses: dict[str, int | HttpResponse | str | Handler | None] = {}
        self.received: list[tuple[float, str, dict[str, Any]]] = []
        self.sent: list[tuple[dict[str, str], bytes]] = []
        self.open: list[str] = []
        self.max_concurrent = 0
        self.cancelled = 0

    def time(self) -> float:
        return NOON + asyncio.get_running_loop().time()

    async def send(self, request: HttpRequest) -> HttpResponse:
        _, url, headers, body, _ = request
        now = asyncio.get_running_loop().time()
        self.received.append((now, url, msgspec.json.decode(body)))
        self.sent.append((headers, body))
        self.open.append(url)
        self.max_concurrent = max(self.max_concurrent, len(self.open))
        try:
            answer = self.responses.get(url, 200)
            if callable(answer):
                async with asyncio.timeout(request.timeout):
                    return await answer(msgspec.json.decode(body))
            if answer is None:
                await asyncio.sleep(86_400)
            if isinstance(answer, str):
                raise NotDelivered(answer)
            return answer if isinstance(answer, HttpResponse) else HttpResponse(answer or 0)
        except TimeoutError:
            raise NotDelivered(f"no answer within {request.timeout:g} s") from None
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        finally:
            self.open.remove(url)

    async def close(self) -> None:
        pass


class Leader:
    """State machine, node, gateway and notifier of one leader; may take over from `before`."""

    def __init__(
        self,
        before: "Leader | None" = None,
        allow: str = "http://r/",
        cluster: str = "test",
        dtm_timeout: float = 3,
        **limits: int,
    ) -> None:
        self.machine = Machine() if before is None else before.machine
        start_at(self.machine, LEVELS.highest)
        self.node = LeaderNode(self.machine)
        if before is not None:
            self.node.applied = before.node.applied
        self.sender = FakeSender() if before is None else before.sender
        self.gateway = Gateway(self.machine)
        self.notifier = DecisionNotifier(
            self.machine,
            self.node,
            self.gateway,
            self.sender,
            AllowList(allow.split()),
            Random(1).random,
            cluster=cluster,
            secret=SECRET,
            dtm_timeout=dtm_timeout,
        )
        self.node.on_applied = self._applied
        self.gateway.open(self.node, "n1" if before is None else "n2", 1)
        self.notifier.open(**limits)

    def _applied(self, index: int, applied: Applied) -> None:
        self.gateway.on_applied(index, applied)
        self.notifier.applied(applied.events)

    @property
    def scheduled_attempts(self) -> int:
        """Number of attempts that the notifier keeps in memory, including obsolete ones."""
        return max(len(self.notifier._plans), len(self.notifier._due))

    async def submit(self, command: AnyCommand) -> Any:
        """Execute a command and return its reply."""
        return (await self.gateway.submit(command)).reply

    async def decided(self, vote: Any = "commit", **urls: str) -> int:
        """Create an immediately decided transaction with these participants and URLs."""
        votes = dict.fromkeys(urls, vote)
        command = BeginTransaction(
            tuple(urls), 9_000, "auto", votes=votes, callbacks=urls, meta={"order": 7}
        )
        return int((await self.submit(command)).id)

    def callback(self, number: int, name: str) -> Any:
        """Return a callback's status as clients see it."""
        return self.machine.transactions.get(number).participants[name].callback

    def step_down(self) -> None:
        self.node.leads = False
        self.notifier.leader_changed()


class SagaLeader(Leader):
    """Leader whose participants have one-letter names."""

    async def begin(
        self,
        names: str | dict[str, str],
        ask: Any = "in_order",
        seconds: int = 3_600,
        meta: dict[str, Any] | None = None,
        **options: Any,
    ) -> int:
        """Begin a transaction. `names` may map each participant to its URL."""
        urls = names if isinstance(names, dict) else {name: f"http://r/{name}" for name in names}
        chosen = CallbackOptions(**options) if options else None
        command = BeginTransaction(
            tuple(urls), seconds * 1000, "auto", meta=meta, callbacks=urls, ask=ask, options=chosen
        )
        return int((await self.submit(command)).id)

    def script(self, name: str, *responses: int | HttpResponse) -> None:
        """Let a participant give these responses, and 200 after them."""
        left = list(responses)

        async def handler(message: dict[str, Any]) -> HttpResponse:
            response = left.pop(0) if left else 200
            return response if isinstance(response, HttpResponse) else HttpResponse(response)

        self.sender.responses[f"http://r/{name}"] = handler

    def times(self) -> list[float]:
        """Return the start times of all requests."""
        return [round(when, 2) for when, _, _ in self.sender.received]

    def respond(self, name: str, do: int = 200, body: bytes = b"", undo: int = 200) -> None:
        async def handler(message: dict[str, Any]) -> HttpResponse:
            await asyncio.sleep(0.01)
            return HttpResponse(undo if message["decision"] else do, body)

        self.sender.responses[f"http://r/{name}"] = handler

    def requests(self) -> list[str]:
        return [f"{m['decision'] or 'do'} {m['participant']}" for _, _, m in self.sender.received]

    async def after(self, seconds: float, number: int = 1) -> TransactionView:
        """Let time pass, also on the cluster's clock, and return the transaction."""
        await asyncio.sleep(seconds)
        await self.submit(AdvanceClock(1))
        await asyncio.sleep(0.1)
        check_indexes(self.machine)
        assert self.machine.alarms == []
        return self.machine.transactions.get(number)
