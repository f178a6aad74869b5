"""Idempotency keys that the cluster can free early; see `raftcoord.machine.requests.lanes`."""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

PREFIX: Final = "raftcoord-lane:"


class KeyLanes:
    """Source of idempotency keys. It has one lane for each request that was ever concurrent."""

    def __init__(self) -> None:
        self._next: list[str] = []

    def take(self) -> str:
        """Return an unused key. Pass it to `retire` after its last use."""
        return self._next.pop() if self._next else f"{PREFIX}{secrets.token_hex(12)}:1"

    def retire(self, key: str) -> None:
        """Allow the key's successor to be used. The cluster then rejects this key."""
        lane, _, number = key.rpartition(":")
        self._next.append(f"{lane}:{int(number) + 1}")

    @contextmanager
    def key(self) -> Iterator[str]:
        """Provide an unused key for the duration of the block."""
        key = self.take()
        try:
            yield key
        finally:
            self.retire(key)
