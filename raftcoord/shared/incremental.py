"""Long computations as generators, so that an event loop can do other work between their steps.

A computation yields None after each step and returns its result. A step takes a few milliseconds
at most. The computation knows no clock: its caller decides at which steps to pause.
"""

from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from types import GeneratorType
from typing import Any, Generic, TypeVar, cast

_T = TypeVar("_T")

Incremental = Generator[None, None, _T]
"""A computation that yields between its steps and returns a `_T`."""


def finish(work: Incremental[_T]) -> _T:
    """Run all steps without a pause, and return the result."""
    try:
        while True:
            next(work)
    except StopIteration as end:
        return cast(_T, end.value)


def as_incremental(result: Incremental[_T] | _T) -> Incremental[_T]:
    """Return the steps of a function that may also have returned its result at once."""
    return result if isinstance(result, GeneratorType) else _at_once(result)


def _at_once(result: Any) -> Incremental[Any]:
    yield from ()
    return result


def batches(items: Iterable[_T], size: int) -> Iterator[list[_T]]:
    """Yield the items in lists of at most `size`."""
    rest = iter(items)
    while batch := list(islice(rest, size)):
        yield batch


class Shared(Generic[_T]):
    """A computation that several callers need. Each of them advances it until it is complete."""

    def __init__(self, work: Incremental[_T]) -> None:
        self._work = work
        self._result: list[_T] = []
        self._error: BaseException | None = None

    def join(self) -> Incremental[_T]:
        """Return the result. Raises the computation's error in every caller."""
        while not self._result:
            if self._error is not None:
                raise self._error
            try:
                next(self._work)
            except StopIteration as end:
                self._result.append(end.value)
            except BaseException as error:
                self._error = error
                raise
            else:
                yield
        return self._result[0]
