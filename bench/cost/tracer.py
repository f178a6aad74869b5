"""Counting executed bytecodes by function, with `sys.settrace`."""

from __future__ import annotations

import sys
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

_HARNESS = {"__main__", "bench", "chaos"}
_SHARED = sys.stdlib_module_names - {"asyncio"}
"""Packages that the harness uses too. They count only if their caller does."""


class _Function:
    """The count of one function."""

    def __init__(self) -> None:
        self.bytecodes = 0

    def step(self, _frame: FrameType, event: str, _argument: object) -> Any:
        if event == "opcode":
            self.bytecodes += 1


@contextmanager
def counting(is_wanted: Callable[[], bool] = lambda: True) -> Iterator[Counter[str]]:
    """Yield a counter that, after the block, has the bytecodes of each "module:function".

    Args:
        is_wanted: returns whether to count the function that is being called or resumed.
    """
    functions = defaultdict[str, _Function](_Function)

    def on_call(frame: FrameType, _event: str, _argument: object) -> Any:
        module = frame.f_globals.get("__name__", "")
        package = module.partition(".")[0]
        if package in _HARNESS or not is_wanted():
            return None
        if package in _SHARED and not (frame.f_back and frame.f_back.f_trace):
            return None
        frame.f_trace = functions[f"{module}:{frame.f_code.co_qualname}"].step
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        return frame.f_trace

    counts, previous = Counter[str](), sys.gettrace()
    # Python 3.12 reports bytecodes only if a frame has asked for them before `settrace`.
    sys._getframe().f_trace_opcodes = True
    sys.settrace(on_call)
    try:
        yield counts
    finally:
        sys.settrace(previous)
    counts.update({name: function.bytecodes for name, function in functions.items()})
