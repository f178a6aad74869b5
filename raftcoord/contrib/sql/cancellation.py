"""Lets a clean-up or a commit end before the cancellation of its task takes effect.

A cancelled statement leaves its connection in an unknown state, so the connection must be closed.
If that happens while a part is prepared, its rows stay locked until the next recovery. Requests are
cancelled routinely, by a timeout or a client that disconnects, so that would stall a service.

`finally` does not help: anyio, and with it Starlette, cancels again at every `await`. With
`asyncio.shield`, the caller would return its connection to the pool while the work still uses it.
So the work runs in a task of its own, and the caller waits for it through all cancellations.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any, Final
from weakref import WeakKeyDictionary

GRACE: Final = 5.0
"""Seconds for which a cancelled caller waits. A frozen database must not hold it forever."""
REPEAT: Final = 0.2
"""Seconds between the cancellations of the work after `GRACE`. Each ends one of its waits."""
MIN_GRACE: Final = 1.0
"""Seconds for a clean-up that begins after `GRACE`, in which a healthy database can roll back."""

_deadlines: WeakKeyDictionary[asyncio.CancelledError, float] = WeakKeyDictionary()
"""The time of the event loop at which the `GRACE` of each cancellation ends."""


async def uninterrupted(
    work: Coroutine[Any, Any, None], after: BaseException | None = None
) -> None:
    """Await the work to its end, and then raise the caller's cancellation, if there was one.

    Args:
        after: the exception that the work cleans up after. If it is a cancellation, `GRACE` counts
            without a second one, which asyncio does not send, and is shared by all its clean-ups.
    """
    loop = asyncio.get_running_loop()
    task = loop.create_task(work)
    cancellation: asyncio.CancelledError | None = None
    timer: asyncio.TimerHandle | None = None

    def interrupt() -> None:
        nonlocal timer
        task.cancel()
        timer = loop.call_later(REPEAT, interrupt)

    if isinstance(after, asyncio.CancelledError):
        cancellation = after
        left = _deadlines.setdefault(after, loop.time() + GRACE) - loop.time()
        timer = loop.call_later(max(left, min(GRACE, MIN_GRACE)), interrupt)
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            if cancellation is None:
                cancellation = error
                _deadlines[error] = loop.time() + GRACE
                timer = loop.call_later(GRACE, interrupt)
    if timer is not None:
        timer.cancel()
    if cancellation is not None:
        raise cancellation from (None if task.cancelled() else task.exception())
    task.result()
