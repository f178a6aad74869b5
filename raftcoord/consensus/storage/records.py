"""On-disk format of a journal record.

    type u8 | length u32 | crc32 u32 | check u32 | payload (length bytes) | end u8

All numbers are little-endian. The CRC covers the record's location (file number and offset, 64
bits), cluster and node, and then type, length and payload. So a stale, foreign or misplaced record
fails the check. `check` repeats the length, which distinguishes a flipped bit in the length from a
torn write.

A record's first byte, its last byte and the last byte of its head are never zero. Files are
preallocated with zeros, so a complete record is visible in the sectors at both of its ends.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache, partial
from struct import Struct
from typing import Final
from zlib import crc32

Entry = tuple[bytes, int, int]
"""One log entry: command (type byte, cluster time, payload), index, term."""


class Kind(IntEnum):
    """Record types. A single flipped bit cannot turn one into another or into zero."""

    HEADER = 0xC3
    SYNCED = 0xA6
    ENTRY = 0x9A
    TRUNCATE = 0x95
    VOTE = 0xE8
    COMMIT = 0xD1
    SNAPSHOT = 0x78
    RESET = 0x6D
    HEALED = 0x5B
    BOOT = 0x3E


@dataclass(frozen=True, slots=True)
class SnapshotMarker:
    """A snapshot that is whole and durable on disk.

    Args:
        index: the last log entry the snapshot contains.
        term: that entry's term.
        name: file name inside the snapshot folder.
        size: length of the file in bytes.
        crc: CRC-32 of the whole file.
    """

    index: int
    term: int
    name: str
    size: int
    crc: int


HEAD: Final = Struct("<BIII")
END: Final = b"\xe7"
OVERHEAD: Final = HEAD.size + len(END)

# The fields that the CRC covers before the payload. The _ENTRY variants include index and term,
# which saves a call on the hot path of every write.
BOUND: Final = Struct("<QIB")
BOUND_ENTRY: Final = Struct("<QIBQQ")
HEAD_ENTRY: Final = Struct("<BIIIQQ")
ENTRY_FIELDS: Final = Struct("<QQ")
ENTRY_OVERHEAD: Final = HEAD_ENTRY.size + len(END)

_SYNCED_SIGN: Final = b"\x0esynced\xf1"
_NUMBER: Final = Struct("<Q")
_VOTE: Final = Struct("<QB")
_RESET: Final = Struct("<QQB")
_SNAPSHOT: Final = Struct("<QQQI")
SYNCED_SIZE: Final = OVERHEAD + len(_SYNCED_SIGN)


def seed(cluster: str, node: str, number: int) -> int:
    """Return the initial CRC value that binds records to this cluster, node and file."""
    return crc32(f"{cluster}\0{node}\0".encode(), crc32(_NUMBER.pack(number)))


@lru_cache(maxsize=1024)
def check(length: int) -> int:
    """Return the check field for `length`. Its highest bit is always set."""
    return (length ^ 0x5A69C33C) | 0x80000000


def encode(kind: Kind, payload: bytes, offset: int, start: int) -> bytes:
    """Encode a record for `offset` in the file with the CRC seed `start`."""
    length = len(payload)
    crc = crc32(payload, crc32(BOUND.pack(offset, length, kind), start))
    return HEAD.pack(kind, length, crc, check(length)) + payload + END


def decode(data: bytes, offset: int, start: int) -> tuple[int, bytes] | None:
    """Return (type, payload) of the record at `offset` in a file's bytes, or None if invalid."""
    if offset + OVERHEAD > len(data):
        return None
    kind, length, crc, echo = HEAD.unpack_from(data, offset)
    begin = offset + HEAD.size
    end = begin + length
    if echo != check(length) or end >= len(data) or data[end : end + 1] != END:
        return None
    payload = data[begin:end]
    if crc32(payload, crc32(BOUND.pack(offset, length, kind), start)) != crc:
        return None
    return kind, payload


synced = partial(encode, Kind.SYNCED, _SYNCED_SIGN)
"""Encodes a sync marker, which proves that all preceding bytes were durable before it."""


def last_synced(data: bytes, offset: int, start: int) -> int | None:
    """Return the offset of the last valid sync marker from `offset` on, skipping any damage."""
    at = len(data)
    while (at := data.rfind(_SYNCED_SIGN, offset, at)) >= 0:
        found = at - HEAD.size
        if found >= offset and decode(data, found, start) == (Kind.SYNCED, _SYNCED_SIGN):
            return found
        at += len(_SYNCED_SIGN) - 1
    return None


def entry(command: bytes, index: int, term: int) -> bytes:
    """Encode the payload of an entry record."""
    return ENTRY_FIELDS.pack(index, term) + command


number: Final[Callable[[int], bytes]] = _NUMBER.pack
"""Encode the payload of a truncate (first index), commit (index) or boot (count) record."""


def read_number(payload: bytes) -> int:
    """Decode the payload of a truncate, commit or boot record."""
    value: int = _NUMBER.unpack(payload)[0]
    return value


def vote(term: int, voted: str | None) -> bytes:
    """Encode the payload of a vote record: the current term and this node's vote in it."""
    return _VOTE.pack(term, voted is not None) + (voted or "").encode()


def read_vote(payload: bytes) -> tuple[int, str | None]:
    """Decode a vote record into (term, vote)."""
    term, given = _VOTE.unpack_from(payload)
    return term, payload[_VOTE.size :].decode() if given else None


def reset(index: int, term: int, keep: bool) -> bytes:
    """Encode the payload of a reset record, which restarts the log at (index, term)."""
    return _RESET.pack(index, term, keep)


def read_reset(payload: bytes) -> tuple[int, int, bool]:
    """Decode a reset record into (index, term, whether later entries stay)."""
    index, term, keep = _RESET.unpack(payload)
    return index, term, bool(keep)


def snapshot(marker: SnapshotMarker) -> bytes:
    """Encode the payload of a snapshot record."""
    head = _SNAPSHOT.pack(marker.index, marker.term, marker.size, marker.crc)
    return head + marker.name.encode()


def read_snapshot(payload: bytes) -> SnapshotMarker:
    """Decode the payload of a snapshot record."""
    index, term, size, crc = _SNAPSHOT.unpack_from(payload)
    return SnapshotMarker(index, term, payload[_SNAPSHOT.size :].decode(), size, crc)
