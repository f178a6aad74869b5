"""One call of a program's function: inside its `around`, and within a timeout."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from inspect import isawaitable
from typing import Any, Final, NamedTuple

from raftcoord.client.aio.cancel_scope import CancelScope
from raftcoord.client.runtime.callables import ensure_finished
from raftcoord.client.runtime.interpreter import Cancellation
from raftcoord.client.work import django_requests
from raftcoord.client.work.adapters import Adapter, BlockingAdapter

_NO_AROUND: Final = nullcontext()
_TIMED_OUT: Final = Cancellation("the step has timed out")


class Timeout(NamedTuple):
    """The time limit of a call. It cancels a coroutine, but cannot interrupt a plain function.

    Attributes:
        seconds: counted from the start of the function; None sets no limit.
        text: the message of the `TimeoutError` that replaces the cancellation.
        log: gets `text` as a warning when the time is up, even if the function goes on.
    """

    seconds: float | None
    text: str = ""
    log: logging.Logger | None = None


async def call(
    adapter: Adapter,
    function: Callable[..., Any],
    *arguments: Any,
    timeout: Timeout,
    exit_is_failure: bool,
    around: Callable[[Any], AbstractContextManager[object]] | None = None,
    on_failure: Callable[[Exception], None] = lambda _: None,
    refusal: type[Exception] | None = None,
) -> Any:
    """Call a function in this thread or task, and return or raise what it does.

    Args:
        exit_is_failure: whether `sys.exit` in the function raises RuntimeError, not SystemExit.
        around: takes the first argument, and returns a context manager for the call. That sees the
            function's exception, but cannot swallow it.
        on_failure: called while an `Exception` of the function or of `around` is handled. For the
            function's, that is inside `around`, so that an error tracker finds this call's scope.
        refusal: an exception that is no failure. Neither `around` nor `on_failure` sees it.
    """
    raised: BaseException | None = None
    try:
        with _NO_AROUND if around is None else around(arguments[0]):
            try:
                return await _call_in_time(adapter, function, arguments, timeout, exit_is_failure)
            except BaseException as error:
                raised = error
                if refusal is None or not isinstance(error, refusal):
                    if isinstance(error, Exception):
                        on_failure(error)
                    raise
        assert raised is not None
        raise raised  # a refusal, or an exception that `around` has swallowed
    except Exception as error:
        if error is not raised:  # `around` itself has failed
            on_failure(error)
        raise
    finally:
        raised = None  # its traceback refers to this frame


async def _call_in_time(
    adapter: Adapter,
    function: Callable[..., Any],
    arguments: tuple[Any, ...],
    timeout: Timeout,
    exit_is_failure: bool,
) -> Any:
    warning = None
    if timeout.seconds is not None and timeout.log is not None:
        warn = partial(timeout.log.warning, "%s", timeout.text)
        warning = adapter.call_later(timeout.seconds, warn)
    try:
        if isinstance(adapter, BlockingAdapter):
            return ensure_finished(function, function(*arguments))
        return await _call_cancellably(function, arguments, timeout)
    except SystemExit as error:
        if exit_is_failure:
            raise RuntimeError(f"the function has called sys.exit({error.code!r})") from error
        raise
    finally:
        if warning is not None:
            warning.cancel()


async def _call_cancellably(
    function: Callable[..., Any], arguments: tuple[Any, ...], timeout: Timeout
) -> Any:
    """Call and await a function. Raise CancelledError only if the worker is being cancelled."""
    if (task := asyncio.current_task()) is not None and task.cancelling():
        await asyncio.sleep(0)  # an undelivered cancellation must not pass for the function's error
    # Not `asyncio.timeout`, which raises CancelledError if the function's `TaskGroup` has failed.
    scope = CancelScope()
    timer = None
    if timeout.seconds is not None:
        timer = asyncio.get_running_loop().call_later(timeout.seconds, scope.cancel, _TIMED_OUT)
    try:
        result = function(*arguments)
        return ensure_finished(function, await result if isawaitable(result) else result)
    except asyncio.CancelledError as error:
        if scope.exit(error):
            await django_requests.await_thread()  # no undo or retry may overtake the function
            raise TimeoutError(timeout.text) from error
        if scope.is_cancelling():
            raise
        raise RuntimeError("the step awaited a cancelled task") from error
    except TimeoutError as error:
        scope.exit(error)
        if scope.has_cancelled:  # the function has turned the cancellation into this error
            await django_requests.await_thread()
            if timeout.text and not error.args:
                raise TimeoutError(timeout.text) from error
        raise
    finally:
        scope.exit(None)
        if timer is not None:
            timer.cancel()
