"""The division of an import into commits that stay within all limits of a node."""

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from msgspec import json, msgpack

from raftcoord.cli.keys.records import Record
from raftcoord.client.keys.values import parse_key, ttl_field, value_field
from raftcoord.commands import KeyBounds
from raftcoord.errors import Malformed

MAX_CREATED: Final = KeyBounds.COMMIT_OPERATIONS
MAX_REPLACED: Final = KeyBounds.COMMIT_BYTES // KeyBounds.VALUE_BYTES
"""Keys of a commit that may overwrite. Their present values count, and may have any size."""
MAX_BYTES: Final = 256 << 10
"""Size of the operations of a commit with several keys. The conditions repeat the names, and the
whole request may have 1 MiB.
"""
MAX_CONTAINERS: Final = 50_000
"""Arrays and objects that a node accepts in the values of one request."""


class Put(NamedTuple):
    """A record that a node will accept.

    Attributes:
        operation: the part of a commit's request that writes it.
        size: bytes of the operation, in the longer of the API's two encodings.
        containers: arrays and objects in the value.
    """

    record: Record
    operation: dict[str, Any]
    size: int
    containers: int

    @classmethod
    def of(cls, record: Record) -> "Put":
        """Check a record's name, value and ttl. Raises Malformed."""
        key = parse_key(record.key)
        operation = {"op": "put", "key": key, **value_field(record.value), **ttl_field(record.ttl)}
        containers = _count_containers(record.value)
        if containers > MAX_CONTAINERS:
            text = (
                f"value has {containers} arrays and objects, at most {MAX_CONTAINERS} are allowed"
            )
            raise Malformed(text, field="value", limit=MAX_CONTAINERS)
        size = max(len(json.encode(operation)), len(msgpack.encode(operation)))
        return cls(record, operation, size=size, containers=containers)


def _count_containers(value: Any) -> int:
    if isinstance(value, dict):
        return 1 + sum(map(_count_containers, value.values()))
    if isinstance(value, list):
        return 1 + sum(map(_count_containers, value))
    return 0


def split(puts: Iterable[Put], max_keys: int) -> Iterator[list[Put]]:
    """Yield the puts of each commit. A put of more than `MAX_BYTES` gets a commit of its own."""
    batch: list[Put] = []
    size = containers = 0
    for put in puts:
        fits = size + put.size <= MAX_BYTES and containers + put.containers <= MAX_CONTAINERS
        if batch and not (fits and len(batch) < max_keys):
            yield batch
            batch = []
            size = containers = 0
        batch.append(put)
        size += put.size
        containers += put.containers
    if batch:
        yield batch
