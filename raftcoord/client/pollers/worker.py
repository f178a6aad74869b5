"""The loop of `Poller.work`, for both kinds of client.

Each listing and each round has a new thread or task, so no state passes from one key to the next.
"""

import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any, Final, NamedTuple

from raftcoord.client.errors import Misused
from raftcoord.client.pollers.member import PollerMember, published_key
from raftcoord.client.pollers.rounds import Round, by_text
from raftcoord.client.pollers.schedule import Schedule, Turn
from raftcoord.client.runtime.background import await_thread
from raftcoord.client.runtime.callables import is_coroutine_function
from raftcoord.client.runtime.clock import now
from raftcoord.client.runtime.failure_log import FailureLog, one_line
from raftcoord.client.work import django_requests
from raftcoord.client.work.adapters import Adapter, AsyncAdapter, Event, Work
from raftcoord.client.work.calls import Timeout, call
from raftcoord.client.work.jobs import Jobs

TICK: Final = 0.1
"""Most seconds between two looks at `stop`, the schedule and the timeouts."""
CANCEL_GRACE: Final = 1.0
"""Seconds that a handover waits for a coroutine after its timeout has cancelled it."""
_log = logging.getLogger("raftcoord.pollers")

Around = Callable[[Round], AbstractContextManager[object]]


class Definition(NamedTuple):
    """What a worker needs of a `Poller`. Durations are in seconds.

    Attributes:
        list_keys: takes no argument, and returns a list.
        poll: takes the round, and whether a `db=` must fence it.
    """

    name: str
    list_keys: Callable[[], Any]
    poll: Callable[[Round, bool], Any]
    pause: float
    refresh: float
    timeout: float
    ttl: float
    around: Around | None


class PollerWorker:
    """State of one call of `Poller.work`.

    Args:
        once: do one round for each key, and raise the error of the listing.
        is_fenced: False only in tests, whose database may have the tokens of an earlier cluster.
            Chance must not decide their results either, so their keys are not shuffled.
    """

    def __init__(
        self,
        adapter: Adapter,
        definition: Definition,
        *,
        concurrency: int,
        once: bool,
        is_fenced: bool,
    ) -> None:
        self._adapter = adapter
        self._definition = definition
        self._once = once
        self._is_fenced = is_fenced
        self._list_keys = self._caller_of(definition.list_keys)
        self._poll = self._caller_of(definition.poll)
        grace = CANCEL_GRACE if is_coroutine_function(definition.poll) else 0.0
        self._schedule = Schedule(
            pause=None if once else definition.pause,
            timeout=definition.timeout + grace,
            concurrency=concurrency,
            is_shuffled=is_fenced,
        )
        self._member: PollerMember
        self._failures = FailureLog(_log)
        self._jobs = Jobs(adapter)
        self._reported: set[Turn] = set()
        self._listing: Any = None
        self._listing_began = -math.inf
        self._listing_due = -math.inf

    async def work(self, stop: Event | None) -> None:
        """See `Poller.work`."""
        core, definition = self._adapter.core, self._definition
        self._member = PollerMember(
            core, definition.name, definition.ttl, self._schedule, once=self._once
        )
        stop = stop or self._adapter.new_event()
        if stop.is_set():
            return
        if self._once:
            await self._list_first()
        try:
            serving = self._adapter.watch(core.background.submit(self._member.serve()))
            try:
                await self._run_until(serving, stop)
            finally:
                await self._end(serving)
            serving.result()
        except Misused as error:
            if self._once or error.fields["reason"] != "closed":
                raise

    async def _run_until(self, serving: Any, stop: Event) -> None:
        is_leaving = False
        while not serving.done():
            is_complete = self._once and self._member.is_settled and self._schedule.is_idle()
            if not is_leaving and (stop.is_set() or is_complete):
                is_leaving = True
                self._leave()
            if not (is_leaving or self._once):
                self._keep_listing()
            self._report_abandoned()
            self._start_rounds()
            pause = min(max(self._schedule.next_due() - now(), 0.0), TICK)
            await self._adapter.wait_for_any([serving, *self._jobs.futures()], pause)
            self._jobs.collect()

    def _leave(self) -> None:
        self._schedule.stop()
        with suppress(Misused):  # the client is closed, which has ended the member
            self._adapter.core.background.submit(self._member.leave())

    async def _end(self, serving: Any) -> None:
        """Cancel the coroutines, and wait for the rounds that the handover waits for."""
        self._schedule.close()
        self._leave()
        serving.add_done_callback(lambda done: done.cancelled() or done.exception())
        if not serving.done():
            self._jobs.cancel()
        await self._adapter.wait_for_any([serving])
        # The last jobs have ended their rounds, but may still be closing Django's connections.
        deadline = now() + CANCEL_GRACE
        jobs = self._jobs.futures()
        while (jobs := [job for job in jobs if not job.done()]) and now() < deadline:
            await self._adapter.wait_for_any(jobs, max(deadline - now(), 0.0))
        for job in jobs:
            job.cancel()

    # Listings.

    async def _list_first(self) -> None:
        listing = self._adapter.spawn(self._list())
        try:
            await self._adapter.wait_for_any([listing], self._definition.timeout + CANCEL_GRACE)
            if not listing.done():
                raise self._overdue("the listing")
            listing.result()
        finally:
            listing.cancel()

    def _keep_listing(self) -> None:
        if (listing := self._listing) is None:
            if now() >= self._listing_due:
                self._listing_began = now()
                self._listing = self._adapter.spawn(self._list())
                self._jobs.add(self._listing, self._listing)
        elif listing.done():
            self._listing = None
            self._listing_due = now() + self._definition.refresh
        elif now() > self._listing_began + self._definition.timeout + CANCEL_GRACE:
            self._listing_began = math.inf
            self._listing_failed(self._overdue("the listing"))

    async def _list(self) -> None:
        try:
            self._schedule.set_keys(by_text(await self._list_keys()))
        except Exception as error:  # raised by user code
            if self._once:
                raise
            self._listing_failed(error)
        else:
            self._member.listing_error = None
            self._member.has_keys = True

    def _listing_failed(self, error: Exception) -> None:
        self._member.listing_error = f"listing: {one_line(error)}"
        self._failures.failed(f"the listing of poller {self._definition.name}", error)

    # Rounds.

    def _start_rounds(self) -> None:
        """Start jobs for the due keys, for at most one `TICK`.

        On a busy machine, keys can become due faster than threads start. Without the limit, the
        worker would then neither list its keys nor look at `stop`.
        """
        deadline = now() + TICK
        while (work := self._next_round()) is not None:
            job = self._adapter.spawn(work, self._next_round)
            self._jobs.add(job, job)
            if now() >= deadline:
                return

    def _next_round(self) -> Work | None:
        turn = self._schedule.take()
        return None if turn is None else self._execute(turn)

    async def _execute(self, turn: Turn) -> None:
        key, definition = turn.key, self._definition
        this = Round(definition.name, key.partition, turn.token, key=key.value, text=key.text)
        this._remaining = turn.ownership.remaining
        if not self._schedule.start(turn):
            return
        has_failed = True
        on_failure = partial(self._round_failed, key.text)
        try:
            await self._poll(this, self._is_fenced, around=definition.around, on_failure=on_failure)
            has_failed = False
        except Exception:  # noqa: BLE001  # raised by user code; `on_failure` has logged it
            return
        finally:
            this._has_ended = True
            self._schedule.end(turn, has_failed=has_failed)

    def _round_failed(self, key: str, error: Exception) -> None:
        self._member.round_error = f"key {published_key(key)}: {one_line(error)}"
        self._failures.failed(f"key {key} of poller {self._definition.name}", error)

    def _report_abandoned(self) -> None:
        abandoned = self._schedule.abandoned()
        for turn in abandoned:
            if turn not in self._reported:
                self._round_failed(turn.key.text, self._overdue("its round"))
        self._reported = set(abandoned)

    def _overdue(self, subject: str) -> TimeoutError:
        return TimeoutError(f"{subject} has exceeded the timeout of {self._definition.timeout:g} s")

    def _caller_of(self, function: Callable[..., Any]) -> Callable[..., Awaitable[Any]]:
        """Bind `call` to a function of the program, with the options that suit its kind."""
        timeout = Timeout(None)  # a thread cannot be interrupted, so the worker's loop reports it
        if is_coroutine_function(function):
            timeout = Timeout(self._definition.timeout, str(self._overdue("the call")))
        elif isinstance(self._adapter, AsyncAdapter):
            function = partial(_call_in_thread, function)
        return partial(call, self._adapter, function, timeout=timeout, exit_is_failure=True)


async def _call_in_thread(function: Callable[..., Any], *arguments: Any) -> Any:
    def call_and_close() -> Any:
        try:
            return function(*arguments)
        finally:
            django_requests.close_connections()

    return await await_thread("raftcoord-poller", call_and_close)
