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
