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
from collections import OrderedDict
from collections.abc import Mapping
from contextlib import suppress
from copy import deepcopy
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from raftcoord.client.aio.transactions import AsyncTrackedTransaction
from raftcoord.client.errors import Misused
from raftcoord.client.locks.grants import BaseGrant
from raftcoord.client.options import LockOptions, TrackedOptions
from raftcoord.client.runtime.clock import now
from raftcoord.client.sagas import refusals
from raftcoord.client.sagas.adapters import (
    AsyncAdapter,
    BlockingAdapter,
    Event,
    StepFunction,
    resolve,
)
from raftcoord.client.sagas.backoff import Backoff, NoBackoff, next_steps, undoes_in_order
from raftcoord.client.sagas.messages import Message
from raftcoord.client.sagas.unfinished import Run, Unfinished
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
    Forgotten,
    LimitReached,
    Malformed,
    RaftcoordError,
    TransactionDecided,
    VoteConflict,
)

POLL: Final = 1.0
"""Seconds between searches for unfinished sagas, and between attempts to lock one."""
RETRY_POLL: Final = 5.0
"""Seconds between the reads with which a waiting `run` notices `raftcoord tx retry`. Longer than
`POLL`, because an outage of a step's service makes all runs wait at once."""
SLOW_UNDO: Final = 1.0
"""Seconds after which an undo may have been forgotten meanwhile. Checking that costs a request."""
MAX_LEFT: Final = 1_024
"""Runs whose backoff a `Saga` keeps after `run` has returned. For older ones, a repeated call knows
only the recorded attempts."""
MAX_ERROR: Final = 200
"""Characters of an exception that the cluster keeps."""
Tracked = TrackedTransaction | AsyncTrackedTransaction
F = TypeVar("F", bound=StepFunction)
_FORGOTTEN: Final = (
    "%s of %s has ended after an operator forgot its run: check whether its work has taken effect,"
    " and whether the repair by hand has allowed for that"
)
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


class Definition(NamedTuple):
    """What a worker needs of a `Saga`.

    Attributes:
        prefix: start of the keys of the saga's runs, and of the names of their locks.
        ttl, attempt_timeout: as for `Saga`, in seconds.
    """

    prefix: str
    steps: Mapping[str, SagaStep]
    ttl: float
    attempt_timeout: float | None


class NewRun(NamedTuple):
    """The arguments with which a run begins, as for `Client.saga`."""

    urls: dict[str, None]
    timeout: float
    options: TrackedOptions


class SagaWorker:
    """State of one call of `Saga.start`, `Saga.run` or `Saga.work`.

    Args:
        left: by `uid`, the backoff of the runs that earlier calls of `run` have left unfinished.
    """

    def __init__(
        self,
        adapter: BlockingAdapter | AsyncAdapter,
        definition: Definition,
        left: OrderedDict[str, Backoff],
    ) -> None:
        self.adapter = adapter
        self._prefix = definition.prefix
        self._steps = definition.steps
        self._ttl = definition.ttl
        self._attempt_timeout = definition.attempt_timeout
        self._stop = adapter.new_event()
        self._jobs: dict[int, Any] = {}
        self._left = left
        self._late_results: dict[tuple[int, str], Any] = {}

    async def start(self, new: NewRun) -> Tracked:
        """Begin a run, or find it by its key; see `Saga.start`."""
        return self._attach(await begin_run(self.adapter, new))

    async def run(self, new: NewRun, wait: float) -> Tracked:
        """Begin or resume one run; see `Saga.run`."""
        deadline = now() + wait
        saga = await self.start(new)
        backoff = self._left.pop(saga._view.get("uid", ""), None) or Backoff(self._steps)
        while not has_reached(saga._view, "finished"):
            is_busy = not backoff.remaining(saga._view) and not await self._attempt(saga, backoff)
            if has_reached(saga._view, "finished"):
                break
            pause = POLL if is_busy else min(backoff.remaining(saga._view), RETRY_POLL)
            if (left := deadline - now()) <= 0:
                self._leave(saga, backoff)
                break
            until: Until = "finished" if saga.decision else "decided"
            await resolve(saga.wait(min(pause, left), until=until))
        return saga

    def _leave(self, saga: Tracked, backoff: Backoff) -> None:
        """Let the next call with the same key continue a delay on this process's clock."""
        if "uid" in saga._view:  # the response to a begin has none, and nothing has failed yet
            self._left[saga._view["uid"]] = backoff
        if len(self._left) > MAX_LEFT:
            self._left.popitem(last=False)

    def _attach(self, view: dict[str, Any]) -> Tracked:
        saga = self.adapter.client.attach(view["id"])
        saga._view = view
        return saga

    # Recovery.

    async def work(self, concurrency: int, *, once: bool, stop: Event | None) -> None:
        """Continue all unfinished sagas; see `Saga.work`."""
        if stop is not None:
            self._stop = stop
        unfinished = Unfinished(self._prefix, partial(NoBackoff if once else Backoff, self._steps))
        try:
            while not self._stop.is_set():
                try:
                    await self._start_due(unfinished, concurrency)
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
                    break
                await self.adapter.sleep(POLL, self._stop)
            await self._join(keep=0)
        finally:
            # The caller may close the client next, which would unlock steps that are still running.
            for job in self._jobs.values():
                job.cancel()
            await self._join(keep=0)

    async def _start_due(self, unfinished: Unfinished, concurrency: int) -> None:
        await self._join(keep=concurrency)
        is_full = unfinished.needs_full_list()
        fetch = unfinished.fetch(self.adapter.connection, is_full=is_full)
        views = await self.adapter.request(fetch)
        unfinished.merge(views, self._jobs, is_full=is_full)
        for number, name in self._late_results.copy():  # the jobs' threads change the original
            if number not in unfinished.runs and number not in self._jobs:
                del self._late_results[number, name]
        for number, run in unfinished.runs.items():
            if number not in self._jobs and run.due <= now():
                await self._join(keep=concurrency - 1)
                if self._stop.is_set():
                    return
                self._jobs[number] = self.adapter.spawn(self._recover(run))

    async def _join(self, keep: int) -> None:
        """Remove the completed jobs, and wait until at most `keep` are left."""
        while True:
            for number, job in list(self._jobs.items()):
                if job.done() and not self._jobs.pop(number).cancelled():
                    job.result()
            if len(self._jobs) <= keep:
                return
            await self.adapter.wait_for_any(self._jobs.values())

    async def _recover(self, run: Run) -> None:
        saga = self._attach(run.view)
        backoff = run.backoff
        try:
            await self._attempt(saga, backoff)
        except RaftcoordError as error:
            _log.warning("cannot continue %s; retrying: %s", saga._view.get("key"), error)
            for name in next_steps(saga._view):
                if not backoff.remaining_for(saga._view, name):
                    backoff.failed(saga._view, name)
        run.update(saga._view)

    # One attempt.

    async def _attempt(self, saga: Tracked, backoff: Backoff) -> bool:
        """Continue a saga until it is finished or must wait. Return False if its lock is held."""
        options = LockOptions(ttl=self._ttl)
        if self._attempt_timeout is not None:  # health reports a function that exceeds it
            options["meta"] = {"attempt_timeout": self._attempt_timeout}
        lock = self.adapter.client.lock(f"{self._prefix}{saga.id}", **options)
        grant = await resolve(lock.try_lock())
        if grant is None:
            backoff.found_locked()
            return False
        try:
            await resolve(saga.wait(0))  # the previous holder may have made progress, or failed
            while saga.decision is None and grant.remaining() and not self._stop.is_set():
                is_due = backoff.may_run(saga._view, saga._view["step"])
                if not (is_due and await self._do(saga, grant, backoff)):
                    break
            if saga.decision is not None and not has_reached(saga._view, "finished"):
                await self._finish(saga, grant, backoff)
            backoff.update(saga._view)
        finally:
            with suppress(RaftcoordError):  # the client repeats the release in the background
                await resolve(grant.release())
        return True

    async def _do(self, saga: Tracked, grant: BaseGrant, backoff: Backoff) -> bool:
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
                    await self._report(saga, name, error, backoff)
        if refused and vote != "abort":
            vote, result = "abort", refused[0]
        if vote == "commit" and result is not None:
            self._late_results[saga.id, name] = result  # before the vote, which may raise
        try:
            if vote is not None and await self._vote(saga, name, vote, result):
                self._late_results.pop((saga.id, name), None)
            else:
                await resolve(saga.wait(0))
        except Forgotten:
            _log.error(_FORGOTTEN, f"step {name}", message.key)
            raise
        if _is_forgotten(saga, name):
            _log.error(_FORGOTTEN, f"step {name}", message.key)
        is_undone = saga._view["participants"].get(name, {}).get("acked")
        if (
            saga.decision == "abort"
            and saga._view["participants"]
            and (is_undone or not grant.remaining())
        ):
            # The lock was lost, so another worker's undo may have preceded this step's effect.
            await self._undo(saga, name, backoff)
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

    async def _report(self, saga: Tracked, name: str, error: Exception, backoff: Backoff) -> None:
        """Delay a failed step or undo, and record it in the cluster if that is possible now."""
        backoff.failed(saga._view, name)
        body = {"participant": name, "error": _summary(error), "decision": saga.decision}
        target = f"/v1/transactions/{saga.id}/failures"
        with suppress(RaftcoordError):  # an older cluster lacks the route
            await self.adapter.request(self.adapter.connection.request("POST", target, body))

    async def _finish(self, saga: Tracked, grant: BaseGrant, backoff: Backoff) -> None:
        """Acknowledge the decision for each step, after its undo if the saga is aborted."""
        pending = [name for name, one in saga._view["participants"].items() if not one["acked"]]
        # A result that only this process has must reach its undo, even if the worker is stopping.
        late = {name for name in pending if (saga.id, name) in self._late_results}
        for name in reversed(pending):
            if saga.decision != "commit" and self._stop.is_set() and not late:
                break
            late.discard(name)
            is_due = grant.remaining() and backoff.may_run(saga._view, name)
            began = now()
            is_applied = is_due and (
                saga.decision == "commit" or await self._undo(saga, name, backoff)
            )
            if now() - began > SLOW_UNDO:
                await resolve(saga.wait(0))
                if _is_forgotten(saga, name):  # the operator undoes the other steps too
                    _log.error(_FORGOTTEN, f"the undo of step {name}", saga._view["key"])
                    return
            if is_applied:
                await resolve(saga.acknowledge(name))
            elif undoes_in_order(saga._view):
                break
        if not saga.finished:
            await resolve(saga.wait(0))

    async def _undo(self, saga: Tracked, name: str, backoff: Backoff) -> bool:
        try:
            await self._call(saga, self._message(saga, name))
        except Exception as error:  # noqa: BLE001  # raised by user code
            _log.exception("the undo of step %s of %s failed", name, saga._view["key"])
            await self._report(saga, name, error, backoff)
            return False
        return True

    async def _call(self, saga: Tracked, message: Message) -> Any:
        """Call a step, or its undo if the saga is aborted."""
        name = message.participant
        if (step := self._steps.get(name)) is None:
            raise LookupError(
                f"this process has no step {name!r}; run `work` in a process that has it, and keep"
                " removed steps with retired=True"
            )
        function = step._do if saga.decision is None else step._undo
        limit = self._attempt_timeout
        if limit is None or (message.expires_in is not None and message.expires_in < limit):
            return await self.adapter.call(function, message, message.expires_in)
        subject = f"{'step' if saga.decision is None else 'the undo of step'} {name}"
        text = f"{subject} of {message.key} has exceeded its attempt_timeout of {limit:g} s"
        warning = self.adapter.call_later(limit, partial(_log.warning, "%s", text))
        began = now()
        try:
            return await self.adapter.call(function, message, limit)
        except TimeoutError as error:
            if (
                isinstance(self.adapter, BlockingAdapter) or error.args or now() - began < limit / 2
            ):  # the function's own
                raise
            raise TimeoutError(text) from error
        finally:
            warning.cancel()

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


async def begin_run(adapter: BlockingAdapter | AsyncAdapter, new: NewRun) -> dict[str, Any]:
    """Begin a run, or find it by its key, even if it began with the steps of another version."""
    begin = begin_tracked(
        adapter.connection, new.urls, new.options, "in_order", new.timeout, any_participants=True
    )
    return await adapter.request(begin)


def _is_forgotten(saga: Tracked, name: str) -> bool:
    """Return whether the cluster has stopped waiting for a step that has not acknowledged."""
    part = saga._view["participants"].get(name)
    return part is None or (not part["acked"] and has_reached(saga._view, "finished"))


def _summary(error: Exception) -> str:
    """Return an exception in `MAX_ERROR` characters. Its notes, which name remedies, keep half."""
    described = traceback.TracebackException(type(error), error, None, lookup_lines=False)
    whole = "".join(described.format_exception_only())
    described.__notes__ = None
    message = "".join(described.format_exception_only())
    notes = whole.removeprefix(message).strip()
    room = MAX_ERROR - min(len(notes) + 1, MAX_ERROR // 2) if notes else MAX_ERROR
    text = f"{message[:room].strip()}\n{notes}".strip()
    return text[:MAX_ERROR].encode(errors="backslashreplace").decode()


def _as_stored(result: Any) -> Any:
    """Return a result as the cluster would return it, or `DROPPED`."""
    try:
        return result_fields(result).get("result", DROPPED)
    except Malformed:
        return DROPPED


def _vote_of(value: Any) -> tuple[Vote, Any]:
    """Return the vote and the result for a step's return value.

    The response of a barrier, such as `sql.step`, contains both.
    """
    if isinstance(getattr(value, "body", None), bytes) and getattr(value, "status", 0) in (
        200,
        409,
    ):
        return "commit" if value.status == 200 else "abort", json.loads(value.body or b"null")
    return "commit", value
