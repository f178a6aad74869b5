"""Checks and pieces of programs that the client's tests share."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

KEYS = [f"user:{number}" for number in range(300)]


def agree(ring: Any, members: dict[str, Any]) -> bool:
    """Return whether the ring has these members, and each key is served by its owner alone."""
    return ring.members().keys() == members.keys() and all(
        [name for name, member in members.items() if member.range_of(key)] == [owner]
        for key, owner in ring.get_many(KEYS).items()
    )


async def fail_task_group(fails: bool = True) -> None:
    """Catch the failure of a `TaskGroup`, which leaves `cancelling()` raised before Python 3.13."""

    async def fail() -> None:
        raise OSError

    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            if fails:
                group.create_task(fail())


DAEMON_IN_BLOCK = """
import atexit, sys, threading
from raftcoord import Client
from raftcoord.client.runtime import exits

def work():
    with client.lock("a"):
        inside.set()
        threading.Event().wait()

exits.STOP_TIMEOUT = 3_600
client = Client(sys.argv[1])
atexit.register(client.close)
inside = threading.Event()
threading.Thread(target=work, daemon=True).start()
inside.wait()
"""
"""A program that closes its client at exit, while a daemon thread holds a lock."""
