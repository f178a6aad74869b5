"""One call of a step, an undo or a hook: inside `around`, and within its time limits."""

import logging
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, NamedTuple

from raftcoord.client.runtime.callables import is_coroutine_function
from raftcoord.client.runtime.clock import now
from raftcoord.client.sagas.functions import SagaStep, StepRefused
from raftcoord.client.sagas.messages import Message
from raftcoord.client.work.adapters import AsyncAdapter, BlockingAdapter, StepFunction
from raftcoord.shared.saga_hooks import is_hook

Around = Callable[[Message], AbstractContextManager[object]]
Adapter = BlockingAdapter | AsyncAdapter
_log = logging.getLogger("raftcoord.sagas")


class Definition(NamedTuple):
    """What a worker needs of a `Saga`.

    Attributes:
        prefix: start of the keys of the saga's runs, and of the names of their locks.
        steps: its steps and hooks, by the names of their participants.
        ttl, attempt_timeout, around: as for `Saga`, in seconds.
        reports_exits: whether `sys.exit` in a function is recorded as a failed attempt.
    """

    prefix: str
    steps: Mapping[str, SagaStep]
    ttl: float
    attempt_timeout: float | None
    around: Around | None = None
    reports_exits: bool = False

    def lock_meta(self) -> dict[str, Any] | None:
        """Return the `meta` of a run's lock, by which health reports a call that takes too long."""
        return None if self.attempt_timeout is None else {"attempt_timeout": self.attempt_timeout}


def subject_of(name: str, decision: str | None) -> str:
    """Return the words by which a message names a participant's function."""
    if is_hook(name):
        return f"hook {name}"
    return f"step {name}" if decision is None else f"the undo of step {name}"


def may_refuse(message: Message) -> bool:
    """Return whether `StepRefused` ends the message's function. In an undo it is a failure."""
    return message.decision is None or is_hook(message.participant)


async def call(
    adapter: Adapter, definition: Definition, message: Message, log_failure: Callable[[], None]
) -> Any:
    """Return or raise what the function does. `around` can neither hide that nor see a refusal.

    Args:
        log_failure: called once while a failure is handled. That is inside `around`, so that an
            error tracker which reads the log finds this run's scope.
    """
    raised: list[BaseException] = []
    try:
        with nullcontext() if definition.around is None else definition.around(message):
            try:
                return await _call_in_time(adapter, definition, message)
            except BaseException as error:
                raised.append(error)
                if not (isinstance(error, StepRefused) and may_refuse(message)):
                    if isinstance(error, Exception):
                        log_failure()
                    raise
        raise raised[0]
    except Exception as error:
        if error not in raised:  # `around` itself has failed
            log_failure()
        raise
    finally:
        raised.clear()  # the error refers to this frame


async def _call_in_time(adapter: Adapter, definition: Definition, message: Message) -> Any:
    function = _function_for(adapter, definition, message)
    limit = definition.attempt_timeout
    if limit is None or (message.expires_in is not None and message.expires_in < limit):
        return await adapter.call(function, message, message.expires_in)
    subject = subject_of(message.participant, message.decision)
    text = f"{subject} of {message.key} has exceeded its attempt_timeout of {limit:g} s"
    warning = adapter.call_later(limit, partial(_log.warning, "%s", text))
    began = now()
    try:
        return await adapter.call(function, message, limit)
    except TimeoutError as error:
        is_functions_own = bool(error.args) or now() - began < limit / 2
        if is_functions_own or isinstance(adapter, BlockingAdapter):
            raise
        raise TimeoutError(text) from error
    finally:
        warning.cancel()


def _function_for(adapter: Adapter, definition: Definition, message: Message) -> StepFunction:
    name = message.participant
    if (step := definition.steps.get(name)) is None:
        kind = "hook" if is_hook(name) else "step"
        raise LookupError(
            f"this process has no {kind} {name!r}; run `work` in a process that has it, and keep"
            f" removed {kind}s with retired=True"
        )
    function = step._do if may_refuse(message) else step._undo
    if step._db is None or isinstance(adapter, BlockingAdapter) or is_coroutine_function(function):
        return function
    return step._db._in_thread(function)
