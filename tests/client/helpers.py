"""A check that a ring's members agree on the owner of each sample key."""

from __future__ import annotations

from typing import Any

KEYS = [f"user:{number}" for number in range(300)]


def agree(ring: Any, members: dict[str, Any]) -> bool:
    """Return whether the ring has these members, and each key is served by its owner alone."""
    return ring.members().keys() == members.keys() and all(
        [name for name, member in members.items() if member.range_of(key)] == [owner]
        for key, owner in ring.get_many(KEYS).items()
    )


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
