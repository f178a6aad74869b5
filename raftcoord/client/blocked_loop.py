"""Detection of a blocking acquire that can never succeed, because it blocks its own event loop.

A blocking call in a coroutine stops all tasks of the loop. That is harmless if the call does not
depend on them, as in a notebook. It never ends if one of them holds the lock that it waits for.
"""

from __future__ import annotations

import asyncio

from raftcoord.client.core import Core
from raftcoord.client.errors import LockTimeout, Misused
from raftcoord.client.runtime import exits


def is_in_event_loop() -> bool:
    """Return whether the caller runs in an event loop."""
    return asyncio._get_running_loop() is not None


def refuse_endless_wait(refusal: LockTimeout) -> None:
    """Raise Misused if only tasks of the running event loop could release the lock.

    A blocking call in a coroutine stops all tasks of the loop. That is harmless if the call does
    not depend on them, as in a notebook, but it never returns if one of them holds the lock.

    Args:
        rejection: error of an acquire that did not wait; it lists the holders.
    """
    name, holders = refusal.fields["name"], refusal.fields["holders"]
    if holders and all(_is_stopped(holder["owner"], name) for holder in holders):
        text = (
            f"{name} is held by another task of this event loop, which cannot release it while"
            " this call blocks the loop: use AsyncClient in coroutines"
        )
        raise Misused(text, reason="blocked-loop") from refusal


def _is_stopped(owner: str, name: str) -> bool:
    """Return whether the owner is a suspended task of this loop and its lock cannot expire."""
    for core in exits.holders():
        task = core.agents.task(owner) if isinstance(core, Core) else None
        if task is not None and not task.done() and task.get_loop() is asyncio.get_running_loop():
            held = core.book.held(owner, f"locks/{name}") or core.book.held(
                owner, f"elections/{name}"
            )
            return held is None or held.ends is None
    return False
