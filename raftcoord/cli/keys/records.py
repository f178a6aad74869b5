"""A key on its way between a file and the cluster, and messages about many keys."""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from msgspec.json import encode

MAX_NAMED: Final = 10
"""Most keys that the messages about one problem name."""


class Record(NamedTuple):
    """A key without its versions, which only have a meaning in one cluster.

    Attributes:
        value: a JSON value, or bytes.
        ttl: seconds that the key has left; None if it has no deadline.
        ephemeral: the key belongs to a session, or to a lease of etcd.
        is_untyped: the value is bytes from a system that has no other type.
    """

    key: str
    value: Any
    ttl: float | None = None
    ephemeral: bool = False
    is_untyped: bool = False

    def has_value(self, value: Any) -> bool:
        """Return whether a value is equal in type and content. Python's == equates 1, 1.0, True."""
        if isinstance(self.value, bytes) or isinstance(value, bytes):
            return bool(self.value == value)
        return encode(self.value, order="sorted") == encode(value, order="sorted")


def counted(count: int) -> str:
    """Return `1 key` or `2 keys`."""
    return f"{count} {'key' if count == 1 else 'keys'}"


def named(keys: Sequence[str]) -> str:
    """Return the number of keys and the first names, as in `2 keys ('a', 'b')`."""
    names = ", ".join(map(repr, keys[:MAX_NAMED]))
    return f"{counted(len(keys))} ({names}{', ...' if len(keys) > MAX_NAMED else ''})"
