"""Application of a long entry in slices, between which the node serves its peers and clients.

The end of one session can take seconds, and it must be atomic. So whenever the entry pauses, its
changes are undone through the undo log, and they are redone when it continues. Readers and
snapshots see the state before the entry until all of it has been applied. Where an entry pauses
has no effect on its result, so each node may pause at other steps.
"""

from collections.abc import Callable
from typing import Generic, NamedTuple, TypeVar

from msgspec import Struct

from raftcoord.machine.store.tables import Store
from raftcoord.shared.incremental import Incremental

_T = TypeVar("_T")


class _Moment(Struct, frozen=True, gc=False):
    """The parts of the state that the undo log does not cover."""

    clock: int
    time: int
    digest: int


class _Pause(NamedTuple, Generic[_T]):
    """A paused entry, and what is needed to continue it."""

    entry: int
    work: Incremental[_T]
    moment: _Moment
    redo: Callable[[], None]


class Slices(Generic[_T]):
    """Runner of the steps of one entry at a time. `_T` is the result of an entry."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._pause: _Pause[_T] | None = None

    def run(self, index: int, work: Incremental[_T], is_over: Callable[[], bool]) -> _T | None:
        """Begin or continue an entry. Return its result, or None if it has paused.

        Args:
            index: the entry's log index.
            work: the steps of the entry, not yet started. A paused entry continues its own.
            is_over: called after each step; returns whether to pause.
        """
        store = self._store
        if self._pause is None:
            before = _Moment(store.clock, store.time, store.digest)
        else:
            assert self._pause.entry == index, f"entry {self._pause.entry} is not complete"
            (_, work, moment, redo), self._pause = self._pause, None
            redo()
            before = self._switch_to(moment)
        try:
            next(work)
            while not is_over():
                next(work)
        except StopIteration as end:
            result: _T = end.value
            return result
        self._pause = _Pause(index, work, self._switch_to(before), store.hide())
        return None

    def _switch_to(self, moment: _Moment) -> _Moment:
        """Install a moment, and return the one that it replaces."""
        store = self._store
        former = _Moment(store.clock, store.time, store.digest)
        store.clock, store.time, store.digest = moment.clock, moment.time, moment.digest
        return former
