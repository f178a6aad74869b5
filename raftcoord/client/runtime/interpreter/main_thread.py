"""Calls in the main thread, which alone may install signal handlers."""

import signal
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from raftcoord.client.runtime import imports
from raftcoord.shared import system

_WAKE_SIGNAL: Final[Any] = system.HARMLESS_SIGNAL
_pending: list[object] = []
"""References that keep callbacks alive until C code calls them."""


def is_unhandled(number: signal.Signals) -> bool:
    """Return whether the signal still has its default action."""
    if signal.getsignal(number) is not signal.SIG_DFL:
        return False
    # Python does not know of handlers that were installed in C after its start, as by uWSGI.
    try:
        status = Path("/proc/self/status").read_bytes()
    except OSError:  # not on Linux
        return True
    caught = status.partition(b"\nSigCgt:")[2].partition(b"\n")[0]
    return not int(caught or b"0", 16) >> (number - 1) & 1


def call_in_main_thread(call: Callable[[], None]) -> None:
    """Call a function in the main thread as soon as that executes Python code again.

    If the main thread is blocked in `threading`, as in `Thread.join`, a signal interrupts it. Those
    waits resume after a signal; others, such as `signal.pause`, would end, so they are left alone.
    """
    try:
        imports.load("ctypes")
        from ctypes import CDLL, PYFUNCTYPE, c_int, c_void_p, cast, pythonapi
    except ImportError:  # an interpreter without libffi, or without CPython's C API
        return

    def run(_: object) -> int:
        call()
        if interrupts:
            signal.signal(_WAKE_SIGNAL, signal.SIG_DFL)
        return 0

    main = threading.main_thread().ident
    frame = sys._current_frames().get(main or 0)
    waits = (
        frame is not None and frame.f_code.co_filename == threading.Thread.join.__code__.co_filename
    )
    interrupts = waits and _WAKE_SIGNAL is not None and is_unhandled(_WAKE_SIGNAL)
    _pending.append(PYFUNCTYPE(c_int, c_void_p)(run))
    pythonapi.Py_AddPendingCall(_pending[-1], None)
    if interrupts and main is not None:
        # A signal interrupts a wait only if it has a handler: any C function that does nothing.
        nothing = cast(CDLL(None).abs, c_void_p)
        pythonapi.PyOS_setsig(c_int(_WAKE_SIGNAL), nothing)
        signal.pthread_kill(main, _WAKE_SIGNAL)
