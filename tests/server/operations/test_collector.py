"""The garbage collector skips a large state, and still frees cycles in the end."""

import gc
import weakref
from collections.abc import Callable, Iterator
from itertools import count

import pytest

from raftcoord.server.operations import collector
from raftcoord.server.operations.collector import SLOW_PASS, PassLimit


class Connection:
    def __init__(self) -> None:
        self.cycle = self


@pytest.fixture
def limit() -> Iterator[Callable[[float], None]]:
    """Provide a function that installs a limit for which each pass takes the given seconds."""
    before = gc.callbacks.copy()
    yield lambda seconds: gc.callbacks.append(PassLimit(count(0, seconds).__next__))
    gc.callbacks[:] = before
    gc.unfreeze()


@pytest.mark.parametrize(("seconds", "passes"), [(SLOW_PASS / 2, 1), (SLOW_PASS * 2, 3)])
def test_survivors_of_a_slow_pass_are_skipped_until_the_thaw(
    limit: Callable[[float], None], monkeypatch: pytest.MonkeyPatch, seconds: float, passes: int
) -> None:
    monkeypatch.setattr(collector, "THAW_EVERY", 3)
    connection = Connection()
    alive = weakref.ref(connection)
    gc.collect()
    limit(seconds)
    gc.collect()
    del connection
    for _ in range(passes):
        assert alive() is not None
        gc.collect()
    assert alive() is None
