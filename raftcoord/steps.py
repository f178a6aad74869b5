"""Long computations as generators, so that an event loop can do other work between their steps.

A computation yields None after each step and returns its result. A step takes a few milliseconds
at most. The computation knows no clock: its caller decides at which steps to pause.
"""

from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from types import GeneratorType
from typing import Any, Generic, TypeVar, cast

_T = TypeVar("_T")

Steps = Generator[None, None, _T]
"""A computation that yields between its steps and returns a `_T`."""


def finish(steps: Steps[_T]) -> _T:
    """Run all steps without a pause, and return the result."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return cast(_T, end.value)


def as_steps(result: Steps[_T] | _T) -> Steps[_T]:
    """Return the steps of a function that may also have returned its result at once."""
    return result if isinstance(result, GeneratorType) else _no_steps(result)


def _no_steps(result: Any) -> Steps[Any]:
    yield from ()
    return result


def batches(items: Iterable[_T], size: int) -> Iterator[list[_T]]:
    """Yield the items in lists of at most `size`."""
    rest = iter(items)
    while batch := list(islice(rest, size)):
        yield batch


class Shared(Generic[_T]):
    """A computation that several callers need. Each of them advances it until it is complete."""

    def __init__(self, steps: Steps[_T]) -> None:
        self._steps = steps
        self._result: list[_T] = []
        self._error: BaseException | None = None

    def join(self) -> Steps[_T]:
        """Return the result. Raises the computation's error in every caller."""
        while not self._result:
            if self._error is not None:
                raise self._error
            try:
                next(self._steps)
            except StopIteration as end:
                self._result.append(end.value)
            except BaseException as error:
                self._error = error
                raise
            else:
                yield
        return self._result[0]
