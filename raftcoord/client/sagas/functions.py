"""The program's functions in a `Saga`: its steps, their undos, and its hooks."""

import asyncio
import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

from raftcoord.client.runtime.callables import check_callback, display_name
from raftcoord.client.sagas.messages import Message
from raftcoord.client.sagas.rows import RunRows, Wait
from raftcoord.errors import Malformed
from raftcoord.shared import arguments

if TYPE_CHECKING:
    from raftcoord.client.sync.client import Client

Function = Callable[..., Any]
"""Takes a `Message`, and with `db=` also a connection."""
StepFunction = Callable[[Message], Any]
F = TypeVar("F", bound=Function)


class StepRefused(Exception):
    """Raised by a step of a `Saga` to abort it. In an undo or a hook, it is a failure.

    Args:
        result: JSON value to store as the step's result, such as the cause.
    """

    def __init__(self, result: Any = None) -> None:
        super().__init__(result)
        self.result = result


class StepDatabase(ABC):
    """The base class of `sql.Database`, which the client must not import."""

    @abstractmethod
    def _once(self, function: Function) -> StepFunction:
        """Return a function of the same kind that commits the work of `function` at most once."""

    @abstractmethod
    def _in_thread(self, blocking: StepFunction) -> StepFunction:
        """Return a coroutine function that makes a blocking call outside the event loop."""

    @abstractmethod
    def _run_rows(self, *, in_loop: bool) -> RunRows:
        """Return the rows of the runs of a `Saga` that has this database. Opens no connection.

        Args:
            in_loop: the worker has an `AsyncClient`, so a blocking source must work `_in_thread`.
                Otherwise the coroutines run without an event loop, and must never suspend.
        """

    @abstractmethod
    def check_relay(self) -> None:
        """Raise Misused if it is known without a connection that the outbox cannot be relayed."""

    @abstractmethod
    def _is_async(self) -> bool:
        """Return whether its connections are known to be asynchronous."""

    @abstractmethod
    def _recover(self, client: "Client", loop: asyncio.AbstractEventLoop | None = None) -> None:
        """Run one `sql.recover`, for a test. `loop` is that of an asynchronous source."""


def _no_undo(message: Message) -> None:
    pass


class SagaStep:
    """A function of a `Saga`, created by `Saga.step`. Calling it calls the function."""

    def __init__(
        self, function: Function, *, retired: bool, db: StepDatabase | None = None
    ) -> None:
        check_database(db)
        if isinstance(function, SagaStep) and function._db is not None:
            if db is None:
                raise _needs_database(function, field="db")
            function = function._function
        self._function: Function = function
        self._db: StepDatabase | None = db
        self._do = function if db is None else db._once(function)
        self._undo: StepFunction = _no_undo
        self._retired = retired

    def __call__(self, message: Message, *db: Any) -> Any:
        return self._function(message, *db)

    def undo(self, function: F) -> F:
        """Register the compensation, which is retried until it succeeds.

        If the step has `db=`, the undo gets a connection too, and runs once if the step has
        committed. Otherwise it also runs if the step refused, failed or never started, and may
        repeat: find the step's work by `message.idempotency_key`.
        """
        if self._db is None:
            if isinstance(function, SagaStep) and function._db is not None:
                raise _needs_database(function, field="undo")
            self._undo = function
            return function
        if function in (self, self._function):
            text = f"step {display_name(self._function)} has db=, so as its own undo it would do"
            allowed = "another function"
            raise Malformed(f"{text} its work again: pass {allowed}", field="undo", allowed=allowed)
        check_callback("undo", function, awaited=True)
        self._undo = self._db._once(inner(function))
        return function

    def _has_undo(self) -> bool:
        return self._undo is not _no_undo


class RowStep(SagaStep):
    """A participant for which a worker uses only the run's row: a wait, or a hidden one."""

    def __init__(self, wait: Wait | None = None, *, retired: bool = False) -> None:
        super().__init__(_no_undo, retired=retired)
        self.wait = wait


def check_database(db: object) -> None:
    """Raise WrongType unless a value suits `db=`."""
    if db is not None and not isinstance(db, StepDatabase):
        allowed = "sql.Database(...), from raftcoord.contrib"
        text = f"db must be {allowed}, not a {type(db).__name__}"
        raise arguments.WrongType(text, field="db", allowed=allowed)


def _needs_database(step: SagaStep, *, field: str) -> Malformed:
    text = (
        f"step {display_name(step._function)} has db=, and would run outside its transaction here"
    )
    return Malformed(f"{text}: use it only in a step with db=", field=field, allowed="db=")


def inner(function: Function) -> Function:
    """Return the function of a `SagaStep` that serves as an undo, or else the function itself."""
    return function._function if isinstance(function, SagaStep) else function


def check_signature(option: str, function: StepFunction) -> None:
    """Reject a function that cannot be called, which would otherwise be retried for hours."""
    try:
        with suppress(ValueError):  # some built-in functions have no signature
            inspect.signature(function, follow_wrapped=False).bind(None)
    except TypeError as error:
        text = f"{option} {display_name(function)} must take one argument, the message: {error}"
        raise arguments.WrongType(text, field=option, allowed="function(message)") from None
