"""Execution and recovery of in-process sagas.

A saga is an `in_order` transaction without URLs. The holder of its lock reads the transaction,
calls the next function, and then votes or acknowledges. All progress is in the cluster, so a crash
at any point repeats at most one call. The lock is released between attempts: a saga that waits for
a retry occupies no worker.

The cluster rejects a vote that follows an abort. The worker keeps the result of such a step in
memory, and passes it to the step's undo.
"""

import json
import logging
import traceback
from collections.abc import Mapping
from contextlib import suppress
from copy import deepcopy
from typing import Any, Final, TypeVar
from urllib.parse import quote, urlencode

from raftcoord.client.aio.transactions import AsyncTrackedTransaction
from raftcoord.client.errors import Misused
from raftcoord.client.locks.grants import BaseGrant
from raftcoord.client.options import TrackedOptions
from raftcoord.client.runtime import jitter
from raftcoord.client.runtime.clock import now
from raftcoord.client.sagas import refusals
from raftcoord.client.sagas.adapters import AsyncAdapter, BlockingAdapter, StepFunction, resolve
from raftcoord.client.sagas.messages import Message
from raftcoord.client.sync.transactions import TrackedTransaction
from raftcoord.client.transactions import (
    DROPPED,
    Until,
    Vote,
    begin_tracked,
    has_reached,
    result_fields,
)
from raftcoord.client.transport.retries import is_transient
from raftcoord.errors import (
    LimitReached,
    Malformed,
    RaftcoordError,
    TransactionDecided,
    VoteConflict,
)

POLL: Final = 1.0
"""Seconds between searches for unfinished sagas, and between attempts to lock one."""
MIN_BACKOFF, MAX_BACKOFF = 1.0, 300.0
"""Default bounds of the delay after a failed step in seconds, as for the leader's requests."""
MAX_ERROR: Final = 200
"""Characters of an exception that the cluster keeps."""
Tracked = TrackedTransaction | AsyncTrackedTransaction
F = TypeVar("F", bound=StepFunction)
_log = logging.getLogger("raftcoord.sagas")


class StepRefused(Exception):
    """Raised by a step of a `Saga` to abort it.

    Args:
        result: JSON value to store as the step's result, such as the cause.
    """

    def __init__(self, result: Any = None) -> None:
        super().__init__(result)
        self.result = result


class SagaStep:
    """A function of a `Saga`, created by `Saga.step`. Calling it calls the function."""

    def __init__(self, function: StepFunction, *, retired: bool) -> None:
        self._do = function
        self._undo: StepFunction = lambda message: None
        self._retired = retired

    def __call__(self, message: Message) -> Any:
        return self._do(message)

    def undo(self, function: F) -> F:
        """Register the compensation. It also runs if the step refused, failed or never started."""
        self._undo = function
        return function


class _Retry:
    """Backoff of one saga in this process. It restarts when the saga makes progress."""

    def __init__(self) -> None:
        self._position: object = None
        self._delay = self._due = 0.0

    def failed(self, view: Mapping[str, Any]) -> None:
        position = (view["decision"], view.get("step"))
        again, self._position = position == self._position, position
        options = view.get("options", {})
        first = options.get("retry_interval", MIN_BACKOFF)
        longest = options.get("max_retry_interval", max(first, MAX_BACKOFF))
        self._delay = min(self._delay * 2 if again else first, longest)
        self._due = now() + self._delay * jitter.uniform(0.75, 1.0)

    def remaining(self, view: Mapping[str, Any]) -> float:
        moved = (view["decision"], view.get("step")) != self._position
        return 0.0 if moved else max(self._due - now(), 0.0)


class SagaWorker:
    """State of one call of `Saga.run` or `Saga.work`.

    Args:
        prefix: start of the keys of the saga's runs, and of the names of their locks.
    """

    def __init__(
        self,
        adapter: BlockingAdapter | AsyncAdapter,
        prefix: str,
        steps: Mapping[str, SagaStep],
        ttl: float,
    ) -> None:
        self.adapter = adapter
        self._prefix = prefix
        self._steps = steps
        self._ttl = ttl
        self._jobs: dict[int, Any] = {}
        self._retries: dict[int, _Retry] = {}
        self._late_results: dict[tuple[int, str], Any] = {}

    async def run(self, key: str, options: TrackedOptions, timeout: float, wait: float) -> Tracked:
        """Begin or resume one saga; see `Saga.run`."""
        adapter, deadline, retry = self.adapter, now() + wait, _Retry()
        urls = {name: None for name, step in self._steps.items() if not step._retired}
        options = {**options, "key": self._prefix + key}
        begin = begin_tracked(
            adapter.connection, urls, options, "in_order", timeout, any_participants=True
        )
        saga = self._attach(await adapter.request(begin))
        while not has_reached(saga._view, "finished"):
            locked = await self._attempt(saga)
            if has_reached(saga._view, "finished") or now() >= deadline:
                break
            if locked:
                retry.failed(saga._view)
            pause = min(retry.remaining(saga._view) if locked else POLL, max(deadline - now(), 0))
            until: Until = "finished" if saga.decision else "decided"
            await resolve(saga.wait(pause, until=until))
        return saga

    def _attach(self, view: dict[str, Any]) -> Tracked:
        saga = self.adapter.client.attach(view["id"])
        saga._view = view
        return saga

    # Recovery.

    async def work(self, concurrency: int, *, once: bool) -> None:
        """Continue all unfinished sagas; see `Saga.work`."""
        try:
            while True:
                try:
                    await self._start_due(concurrency)
                except RaftcoordError as error:
                    if (
                        not once
                        and isinstance(error, Misused)
                        and error.fields["reason"] == "closed"
                    ):
                        return
                    if once or not is_transient(error):
                        raise
                    _log.warning("cannot list the sagas of %s; retrying: %s", self._prefix, error)
                if once:
                    await self._join(keep=0)
                    return
                await self.adapter.sleep(POLL)
        finally:
            # The caller may close the client next, which would unlock steps that are still running.
            for job in self._jobs.values():
                job.cancel()
            await self._join(keep=0)

    async def _start_due(self, concurrency: int) -> None:
        views = await self.adapter.request(self._list_unfinished())
        self._retries = {number: self._retries.get(number) or _Retry() for number in views}
        await self._join(keep=concurrency)
        for number, name in self._late_results.copy():  # the jobs' threads change the original
            if number not in views and number not in self._jobs:
                del self._late_results[number, name]
        for number, retry in self._retries.items():
            if number not in self._jobs and not retry.remaining(views[number]):
                await self._join(keep=concurrency - 1)
                job = self._recover(self._attach(views[number]), retry)
                self._jobs[number] = self.adapter.spawn(job)

    async def _list_unfinished(self) -> dict[int, dict[str, Any]]:
        views = {}
        for state in ("open", "undoing", "committed"):
            query = {"state": state, "prefix": self._prefix, "after": 0}
            while query["after"] is not None:
                target = f"/v1/transactions?{urlencode(query, quote_via=quote)}"
                page = (await self.adapter.connection.request("GET", target)).value
                views.update({view["id"]: view for view in page["transactions"]})
                query["after"] = page["next"]
        return {number: view for number, view in views.items() if view.get("ask") == "in_order"}

    async def _join(self, keep: int) -> None:
        """Remove the completed jobs, and wait until at most `keep` are left."""
        while True:
            for number, job in list(self._jobs.items()):
                if job.done() and not self._jobs.pop(number).cancelled():
                    job.result()
            if len(self._jobs) <= keep:
                return
            await self.adapter.wait_for_any(self._jobs.values())

    async def _recover(self, saga: Tracked, retry: _Retry) -> None:
        try:
            if not await self._attempt(saga):
                return
        except RaftcoordError as error:
            _log.warning("cannot continue %s; retrying: %s", saga._view.get("key"), error)
        retry.failed(saga._view)

    # One attempt.

    async def _attempt(self, saga: Tracked) -> bool:
        """Continue a saga until it is finished or fails. Return False if its lock is held."""
        lock = self.adapter.client.lock(f"{self._prefix}{saga.id}", ttl=self._ttl)
        grant = await resolve(lock.try_lock())
        if grant is None:
            return False
        try:
            await resolve(saga.wait(0))  # the previous holder may have made progress
            while saga.decision is None and grant.remaining() and await self._do(saga, grant):
                pass
            if saga.decision is not None and not has_reached(saga._view, "finished"):
                await self._finish(saga, grant)
        finally:
            with suppress(RaftcoordError):  # the client repeats the release in the background
                await resolve(grant.release())
        return True

    async def _do(self, saga: Tracked, grant: BaseGrant) -> bool:
        """Run the current step and vote. Return False if it must be retried."""
        name = saga._view["step"]
        message = self._message(saga, name)
        vote: Vote | None
        with refusals.collect(message) as refused:
            try:
                vote, result = _vote_of(await self._call(saga, message))
            except StepRefused as refusal:
                vote, result = "abort", refusal.result
            except Exception as error:  # noqa: BLE001  # raised by user code
                then = "aborting, because it had refused" if refused else "retrying"
                _log.exception("step %s of %s failed; %s", name, saga._view["key"], then)
                vote = result = None
                if not refused:
                    await self._report(saga, name, error)
        if refused and vote != "abort":
            vote, result = "abort", refused[0]
        if vote == "commit" and result is not None:
            self._late_results[saga.id, name] = result  # before the vote, which may raise
        if vote is not None and await self._vote(saga, name, vote, result):
            self._late_results.pop((saga.id, name), None)
        else:
            await resolve(saga.wait(0))
        if saga.decision == "abort" and (
            not grant.remaining() or saga._view["participants"][name]["acked"]
        ):
            # The lock was lost, so another worker's undo may have preceded this step's effect.
            await self._undo(saga, name)
        return vote is not None

    async def _vote(self, saga: Tracked, name: str, vote: Vote, result: Any) -> bool:
        """Record a vote. Return False if a decision or another worker's vote came first."""
        try:
            await resolve(saga.vote(name, vote=vote, result=result))
        except (TransactionDecided, VoteConflict):
            return False
        except (Malformed, LimitReached) as error:
            if result is None:
                raise
            if result is DROPPED:  # an older node cannot record the loss
                return await self._vote(saga, name, vote, None)
            # The step has had its effect, and repeating it would give the same result.
            _log.warning("dropped the result of step %s of %s: %s", name, saga._view["key"], error)
            return await self._vote(saga, name, vote, DROPPED)
        return True

    async def _report(self, saga: Tracked, name: str, error: Exception) -> None:
        """Record a failed step or undo in the cluster, if that is possible now."""
        text = "".join(traceback.format_exception_only(error)).strip()
        text = text[:MAX_ERROR].encode(errors="backslashreplace").decode()
        body = {"participant": name, "error": text, "decision": saga.decision}
        target = f"/v1/transactions/{saga.id}/failures"
        with suppress(RaftcoordError):  # an older cluster lacks the route
            await self.adapter.request(self.adapter.connection.request("POST", target, body))

    async def _finish(self, saga: Tracked, grant: BaseGrant) -> None:
        """Acknowledge the decision for each step, after its undo if the saga is aborted."""
        pending = [name for name, one in saga._view["participants"].items() if not one["acked"]]
        in_order = saga._view.get("options", {}).get("undo") == "in_order"
        for name in reversed(pending):
            if grant.remaining() and (saga.decision == "commit" or await self._undo(saga, name)):
                await resolve(saga.acknowledge(name))
            elif in_order:
                break
        if not saga.finished:
            await resolve(saga.wait(0))

    async def _undo(self, saga: Tracked, name: str) -> bool:
        try:
            await self._call(saga, self._message(saga, name))
        except Exception as error:  # noqa: BLE001  # raised by user code
            _log.exception("the undo of step %s of %s failed", name, saga._view["key"])
            await self._report(saga, name, error)
            return False
        return True

    async def _call(self, saga: Tracked, message: Message) -> Any:
        """Call a step, or its undo if the saga is aborted."""
        name = message.participant
        if (step := self._steps.get(name)) is None:
            raise LookupError(
                f"this process has no step {name!r}; keep removed steps with retired=True"
            )
        if saga.decision is None:
            return await self.adapter.call(step._do, message, message.expires_in)
        return await self.adapter.call(step._undo, message, None)

    def _message(self, saga: Tracked, name: str) -> Message:
        view, results, dropped = saga._view, saga.results, saga.dropped_results
        part, late = view["participants"][name], self._late_results.get((saga.id, name))
        # Another worker's vote has its own result, which applies until that work is undone.
        if late is not None and saga.decision and (part["vote"] is None or part["acked"]):
            if (stored := _as_stored(late)) is not DROPPED:
                results[name] = stored
            elif name not in (*results, *dropped):
                dropped.append(name)
        return Message(
            self.adapter.connection.cluster or "",
            saga.id,
            name,
            vote=part["vote"],
            # Copied, so that a step sees the same values with and without a crash before it.
            meta=deepcopy(view.get("meta", {})),
            results=deepcopy(results),
            dropped_results=dropped,
            expires_in=None if saga.decision else view["expires_in"],
            **{field: view.get(field) for field in ("decision", "reason", "key", "ask", "uid")},
        )


def _as_stored(result: Any) -> Any:
    """Return a result as the cluster would return it, or `DROPPED`."""
    try:
        return result_fields(result).get("result", DROPPED)
    except Malformed:
        return DROPPED


def _vote_of(value: Any) -> tuple[Vote, Any]:
    """Return the vote and the result for a step's return value.

    The response of a barrier, such as `postgres.step`, contains both.
    """
    if isinstance(getattr(value, "body", None), bytes) and getattr(value, "status", 0) in (
        200,
        409,
    ):
        return "commit" if value.status == 200 else "abort", json.loads(value.body or b"null")
    return "commit", value
