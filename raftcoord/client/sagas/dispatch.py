"""A worker's claims, which wait at the cluster for due runs.

A worker claims only while it has room for a run. Its claims wait in the client's background thread,
so an idle worker has no threads, and a worker whose event loop is blocked gives its runs back.
"""

import asyncio
import logging
import math
from concurrent.futures import Future
from functools import partial
from typing import Any, Final

from raftcoord.client.runtime.clock import now
from raftcoord.client.sagas.attempts import Attempts
from raftcoord.client.sagas.calls import Definition
from raftcoord.client.sagas.claims import ClaimedRun, Holder
from raftcoord.client.work.adapters import Adapter, Work
from raftcoord.client.work.jobs import Jobs
from raftcoord.errors import CallerError, RaftcoordError, UpgradeUnfinished

MAX_CLAIMS: Final = 4
"""Claims that wait at once, whatever the concurrency. A busy worker needs none."""
IDLE_CLAIMS: Final = 1
"""The same after a claim has found no run."""
WAIT: Final = 1.0
"""Seconds for which a claim waits. If its worker freezes meanwhile, it can still lock a run, which
then waits for the end of that worker's session."""
PICK_UP: Final = 2.0
"""Seconds after which a claimed run that has not been started is released."""
STOP_POLL: Final = 0.1
"""Seconds between checks of `stop`. A thread cannot wait for both an event and a future."""
PAUSE: Final = 1.0
"""Seconds without a new claim after the cluster has been unavailable or full."""
CLEAN_UP_WAIT: Final = 1.0
"""Seconds for which the end of `work` waits until its withdrawn claims have left no run locked."""
_log = logging.getLogger("raftcoord.sagas")


class Dispatcher:
    """The claims of one call of `Saga.work`, and the jobs that execute their runs."""

    def __init__(
        self, adapter: Adapter, definition: Definition, attempts: Attempts, jobs: Jobs
    ) -> None:
        self._adapter = adapter
        self._definition = definition
        self._attempts = attempts
        self._jobs = jobs
        self._claims: dict[Any, Holder] = {}
        self._clean_ups: list[Future[None]] = []
        self._wanted_claims = IDLE_CLAIMS
        self._is_closed = False
        self._paused_at = -math.inf

    async def work(self, concurrency: int) -> None:
        """Claim and execute runs until `stop` is set.

        Raises:
            CallerError: the cluster has refused a claim, or the client is closed.
            UpgradeUnfinished: the cluster does not serve claims.
        """
        stop = self._attempts.stop
        try:
            while not stop.is_set():
                self._add_claims(concurrency)
                if futures := [*self._claims, *self._jobs.futures()]:
                    await self._adapter.wait_for_any(futures, STOP_POLL)
                else:
                    await self._adapter.sleep(STOP_POLL, stop)
                self._jobs.collect()
                for future in [future for future in self._claims if future.done()]:
                    self._collect_claim(future)
        finally:
            self._withdraw_claims()

    # Claims.

    def _add_claims(self, concurrency: int) -> None:
        wanted = min(concurrency - len(self._jobs), self._wanted_claims)
        while len(self._claims) < wanted and now() >= self._paused_at + PAUSE:
            self._claim(Holder(self._adapter, self._definition, self._wants_next))

    def _claim(self, holder: Holder) -> None:
        claim = _claim_for_a_while(holder)
        self._claims[self._adapter.watch(self._adapter.core.background.submit(claim))] = holder

    def _collect_claim(self, future: Any) -> None:
        holder = self._claims.pop(future)
        is_started = False
        try:
            future.result()
        except (CallerError, UpgradeUnfinished):
            raise
        except RaftcoordError as error:
            self._pause(error)
        else:
            is_started = self._start(holder)
            self._wanted_claims = MAX_CLAIMS if is_started else IDLE_CLAIMS
        finally:
            if not is_started:
                self._retire(holder)

    def _pause(self, error: RaftcoordError) -> None:
        if now() >= self._paused_at + PAUSE:
            self._paused_at = now()
            _log.warning(
                "cannot claim the runs of %s; retrying: %s", self._definition.prefix, error
            )

    def _withdraw_claims(self) -> None:
        claims, self._claims = self._claims, {}
        for future, holder in claims.items():
            if not future.cancel() and future.done() and not future.cancelled():
                future.exception()  # or asyncio would log it
            self._retire(holder, may_be_claiming=True)

    def _retire(self, holder: Holder, *, may_be_claiming: bool = False) -> None:
        if (clean_up := holder.retire(may_be_claiming=may_be_claiming)) is not None:
            self._clean_ups = [*(each for each in self._clean_ups if not each.done()), clean_up]

    # Runs.

    def _wants_next(self) -> bool:
        return not (self._is_closed or self._attempts.stop.is_set())

    def _start(self, holder: Holder) -> bool:
        """Start a job for a holder's runs. Return False if it has none to execute."""
        following = partial(self._next_work, holder)
        if (work := following()) is None:
            return False
        job = self._adapter.spawn(work, following)
        job.add_done_callback(lambda _: holder.retire())
        self._jobs.add(holder, job)
        return True

    def _next_work(self, holder: Holder) -> Work | None:
        run = holder.run
        return (
            self._execute(run) if run is not None and not self._is_closed and run.take() else None
        )

    async def _execute(self, run: ClaimedRun) -> None:
        saga = self._adapter.client.attach(run.id)
        try:
            await self._attempts.execute(saga, run)
        except RaftcoordError as error:
            _log.warning("cannot continue %s; retrying: %s", saga._view.get("key"), error)

    # The end.

    def close(self) -> None:
        """Start no further run."""
        self._is_closed = True

    async def wait_for_clean_up(self) -> None:
        """Wait briefly for the releases, so that another worker can continue those runs at once."""
        deadline = now() + CLEAN_UP_WAIT
        for clean_up in self._clean_ups:
            if not clean_up.done():
                watched = self._adapter.watch(clean_up)
                watched.add_done_callback(lambda done: done.cancelled() or done.exception())
                await self._adapter.wait_for_any([watched], max(deadline - now(), 0))


async def _claim_for_a_while(holder: Holder) -> None:
    await holder.claim_due(WAIT)
    if (run := holder.run) is not None:
        asyncio.get_running_loop().call_later(PICK_UP, _give_back, holder, run)


def _give_back(holder: Holder, run: ClaimedRun) -> None:
    if run.take():
        holder.retire()
