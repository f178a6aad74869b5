"""Chooses the function and the timeout for one call of a step, an undo or a hook."""

import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractContextManager
from typing import Any, NamedTuple, NoReturn

from raftcoord.client.runtime.callables import is_coroutine_function
from raftcoord.client.sagas.functions import RowStep, SagaStep, StepFunction, StepRefused
from raftcoord.client.sagas.messages import Message
from raftcoord.client.sagas.rows import RunRows, Wait
from raftcoord.client.work import calls
from raftcoord.client.work.adapters import Adapter, BlockingAdapter
from raftcoord.shared.saga_hooks import is_hook

Around = Callable[[Message], AbstractContextManager[object]]
_log = logging.getLogger("raftcoord.sagas")


class Definition(NamedTuple):
    """What a worker needs of a `Saga`.

    Attributes:
        prefix: start of the keys of the saga's runs, and of the names of their locks.
        steps: its steps and hooks, by the names of their participants.
        ttl, attempt_timeout, around, settle: as for `Saga`, in seconds.
        reports_exits: whether `sys.exit` in a function is recorded as a failed attempt.
        rows: those of the saga's `db`, if it has one.
        step_limit: seconds for which a run with a row may retry one step; None for no limit.
        settles_at_once: a second undo directly follows the first, for a test.
    """

    prefix: str
    steps: Mapping[str, SagaStep]
    ttl: float
    attempt_timeout: float | None
    around: Around | None = None
    reports_exits: bool = False
    settle: float = 0.0
    rows: RunRows | None = None
    step_limit: float | None = None
    settles_at_once: bool = False

    def wait_of(self, name: str) -> Wait | None:
        """Return the arguments of a participant that is a wait."""
        step = self.steps.get(name)
        return step.wait if isinstance(step, RowStep) else None

    def lock_meta(self) -> dict[str, Any] | None:
        """Return the `meta` of a run's lock, by which health reports a call that takes too long."""
        return None if self.attempt_timeout is None else {"attempt_timeout": self.attempt_timeout}


def subject_of(name: str, decision: str | None) -> str:
    """Return the words by which a message names a participant's function."""
    if is_hook(name):
        return f"hook {name}"
    return f"step {name}" if decision is None else f"the undo of step {name}"


def call(
    adapter: Adapter, definition: Definition, message: Message, log_failure: Callable[[], None]
) -> Awaitable[Any]:
    """Call the message's function. Awaiting that returns or raises what the function does.

    Args:
        log_failure: called while a failure is handled; see `on_failure` of `work.calls.call`.
    """
    can_refuse = message.decision is None
    function: StepFunction = _raise_missing
    if (step := definition.steps.get(message.participant)) is not None:
        function = step._do if can_refuse or is_hook(message.participant) else step._undo
        if step._db is not None and not (
            isinstance(adapter, BlockingAdapter) or is_coroutine_function(function)
        ):
            function = step._db._in_thread(function)
    return calls.call(
        adapter,
        function,
        message,
        timeout=_timeout_for(message, definition.attempt_timeout),
        exit_is_failure=False,
        around=definition.around,
        on_failure=lambda _: log_failure(),
        refusal=StepRefused if can_refuse else None,
    )


def _timeout_for(message: Message, limit: float | None) -> calls.Timeout:
    """Return the saga's `attempt_timeout`, or the run's own timeout if that comes first."""
    if limit is None or (message.expires_in is not None and message.expires_in < limit):
        return calls.Timeout(message.expires_in)
    subject = subject_of(message.participant, message.decision)
    text = f"{subject} of {message.key} has exceeded its attempt_timeout of {limit:g} s"
    return calls.Timeout(limit, text, _log)


def _raise_missing(message: Message) -> NoReturn:
    """Fail in place of a function that this process lacks, so that `around` sees the error."""
    name = message.participant
    kind = "hook" if is_hook(name) else "step"
    raise LookupError(
        f"this process has no {kind} {name!r}; run `work` in a process that has it, and keep"
        f" removed {kind}s with retired=True"
    )
