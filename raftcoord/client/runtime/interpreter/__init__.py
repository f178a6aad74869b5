"""All of the client's inspection of CPython: frames, opcodes, reference counts and the C API.

A session renews its locks in the background for as long as the process lives. So the client must
know who holds a lock and when that holder is gone, and Python has no public API for either:

- **Which job is this?** (`current_stack`) The thread cannot be the holder. A FastAPI dependency
  leaves its pool's thread at its `yield`, and the next request would re-enter its lock.
- **Has it raised?** (`has_finished`, `has_raised`) Otherwise a failed job blocks its lock until the
  process ends. `threading.excepthook` belongs to the program, and never sees a pool's jobs.
- **Is this block open?** (`tracked_exit`, `Block`) A signal handler can raise before the first
  instruction of `__exit__`, where no `try` applies, and the lock would stay held.
- **Does the program still use this?** (`has_other_references`) A program that has kept the event
  `lost` may still be at work, although it has dropped the grant.
- **Run this in the main thread** (`call_in_main_thread`). Only that thread may install the handlers
  that release locks on SIGTERM, but any thread may create the first client.
- **Which line has called us?** (`program_line`) A warning must name it, and `stacklevel` cannot
  skip a varying number of our frames before Python 3.12.
- **Has this cancellation arrived?** (`cancel_task`) Python 3.11's `wait_for` can drop it, and the
  task would work on without its lock.
- **Run this after all exit functions** (`call_after_exit_functions`). They may still need locks.
- **Is this a pool's process?** (`is_pool_process`) The pool ends it by
  SIGTERM and waits, and our handler would postpone that end until a call in C has returned.

An uncertain answer keeps the lock, and the client only warns. Other packages treat a frame as an
opaque identity. Each answer is tested on every supported Python; add no further heuristic.
"""

from raftcoord.client.runtime.interpreter.blocks import Block, EnteringBlocks, tracked_exit
from raftcoord.client.runtime.interpreter.last_exit import (
    call_after_exit_functions,
    is_last_call_due,
)
from raftcoord.client.runtime.interpreter.main_thread import call_in_main_thread, is_unhandled
from raftcoord.client.runtime.interpreter.pools import is_pool_process
from raftcoord.client.runtime.interpreter.stacks import (
    CallSite,
    Stack,
    current_stack,
    frame_of,
    has_finished,
    has_other_references,
    has_raised,
    program_line,
)
from raftcoord.client.runtime.interpreter.wait_for import (
    DROPS_CANCELLATIONS,
    Cancellation,
    StopEvent,
    cancel_task,
)

__all__ = [
    "DROPS_CANCELLATIONS",
    "Block",
    "CallSite",
    "Cancellation",
    "EnteringBlocks",
    "Stack",
    "StopEvent",
    "call_after_exit_functions",
    "call_in_main_thread",
    "cancel_task",
    "current_stack",
    "frame_of",
    "has_finished",
    "has_other_references",
    "has_raised",
    "is_last_call_due",
    "is_pool_process",
    "is_unhandled",
    "program_line",
    "tracked_exit",
]
