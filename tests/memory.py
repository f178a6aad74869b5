"""Probes for leaks and bounds that measure an object's attributes without naming them."""

from collections import deque
from collections.abc import Collection

CONTAINERS = (dict, list, set, deque)


def kept_entries(owner: object) -> int:
    """Return the length of the largest container among the object's attributes."""
    return max(map(len, _containers(owner)))


def kept_bytes(owner: object) -> int:
    """Return the total length of the byte strings in its attributes and their containers."""
    values = [*_attributes(owner), *(item for found in _containers(owner) for item in found)]
    return sum(len(value) for value in values if isinstance(value, bytes | bytearray))


def _containers(owner: object) -> list[Collection[object]]:
    return [value for value in _attributes(owner) if isinstance(value, CONTAINERS)]


def _attributes(owner: object) -> list[object]:
    return [getattr(owner, name) for name in getattr(owner, "__slots__", None) or vars(owner)]
