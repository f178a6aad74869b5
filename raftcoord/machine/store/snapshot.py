"""Snapshot format of the state machine.

A snapshot is a stream of frames, split into chunks regardless of frame boundaries. A frame is the
length and CRC-32 of its body (4 bytes each, big-endian), followed by the body in MessagePack:

    first   ["raftcoord-machine", format, clock, applied index, digest, {counter: value},
             the feed's `forgotten`]
    rows    [table, [[key, record], …]]      tables in a fixed order, rows in the table's order
    armed   ["deadlines", [[kind, id, deadline, sequence], …]]
    feed    ["feed", [[revision, event], …]]
    notes   [section, [[key, value], …]]     rows that are no part of the replicated state
    last    ["end", total number of rows, deadlines and events]

The same state and notes give the same bytes.
"""

from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any
from zlib import crc32

import msgspec

from raftcoord.errors import DataDamaged, UnknownFormat
from raftcoord.machine.store.deadlines import Entry, Key
from raftcoord.machine.store.feed import Feed
from raftcoord.machine.store.tables import AHEAD, Table

MAGIC = "raftcoord-machine"
FORMAT = 2
FEED = "feed"
CHUNK = 64 * 1024
ROWS_PER_FRAME = 64
FRAME_BYTES = 1 << 20
"""A frame with several rows is split if it is longer."""
FRAME_LIMIT = 64 << 20
"""A reader treats a longer frame as damage."""

_encode = msgspec.msgpack.Encoder().encode
_named = msgspec.msgpack.Decoder(tuple[str, msgspec.Raw])
_armed = msgspec.msgpack.Decoder(list[tuple[str, int | str, int, int]])
_events = msgspec.msgpack.Decoder(list[tuple[int, bytes]])
_rows = msgspec.msgpack.Decoder(list[msgspec.Raw])
_anything = msgspec.msgpack.Decoder(list[Any])


class Head(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """First frame of a snapshot."""

    magic: str
    format: int
    clock: int
    applied: int
    digest: int
    counters: dict[str, int]
    forgotten: int

    @property
    def revision(self) -> int:
        """The value of `Machine.revision` in this snapshot."""
        return self.applied + self.counters.get(AHEAD, 0)


_head = msgspec.msgpack.Decoder(Head)


def pack(
    clock: int,
    applied: int,
    digest: int,
    counters: dict[str, int],
    tables: Sequence[Table[Any, Any]],
    armed: dict[Key, Entry],
    feed: Feed,
    notes: Mapping[str, Iterable[tuple[Any, Any]]],
) -> Iterator[bytes]:
    """Yield the state, and the rows of each section of `notes`, in chunks of at most 64 KiB."""
    head = Head(
        magic=MAGIC,
        format=FORMAT,
        clock=clock,
        applied=applied,
        digest=digest,
        counters=counters,
        forgotten=feed.forgotten,
    )
    buffer = bytearray()
    for body in _bodies(head, tables, armed, feed, notes):
        buffer += _frame(body)
        while len(buffer) >= CHUNK:
            yield bytes(buffer[:CHUNK])
            del buffer[:CHUNK]
    yield bytes(buffer)


def _frame(body: bytes) -> bytes:
    return len(body).to_bytes(4) + crc32(body).to_bytes(4) + body


def without(names: Container[str], chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield a snapshot without the rows of some tables, of the feed, or of sections of notes.

    Omitted rows yield empty chunks, so that the caller can pause. Raises DataDamaged.
    """
    buffer, omitted = bytearray(), 0
    for offset, body in _frames(chunks):
        name, rows = _named.decode(body) if offset else ("head", b"")
        if name in names:
            omitted += len(_rows.decode(rows))
            yield b""
        elif name == "end":
            buffer += _frame(_encode((name, msgspec.msgpack.decode(rows, type=int) - omitted)))
        else:
            buffer += _frame(body)
        while len(buffer) >= CHUNK:
            yield bytes(buffer[:CHUNK])
            del buffer[:CHUNK]
    yield bytes(buffer)


def _bodies(
    head: Head,
    tables: Sequence[Table[Any, Any]],
    armed: dict[Key, Entry],
    feed: Feed,
    notes: Mapping[str, Iterable[tuple[Any, Any]]],
) -> Iterator[bytes]:
    yield _encode(head)
    count = 0
    for table in tables:
        for batch in table.batches(ROWS_PER_FRAME):
            count += len(batch)
            yield from _split(table.name, batch)
    entries = iter(armed.values())
    while due := list(islice(entries, ROWS_PER_FRAME)):
        count += len(due)
        flat = [(kind, which, deadline, sequence) for deadline, sequence, (kind, which) in due]
        yield _encode(("deadlines", flat))
    for events in feed.batches(ROWS_PER_FRAME):
        count += len(events)
        yield from _split(FEED, events)
    for section, rows in notes.items():
        rest = iter(rows)
        while batch := list(islice(rest, ROWS_PER_FRAME)):
            count += len(batch)
            yield from _split(section, batch)
    yield _encode(("end", count))


def _split(name: str, rows: Sequence[Any]) -> Iterator[bytes]:
    """Yield the bodies of frames for these rows, each of one row or at most `FRAME_BYTES`."""
    body = _encode((name, rows))
    if len(body) <= FRAME_BYTES or len(rows) == 1:
        yield body
        return
    size = max(len(rows) * FRAME_BYTES // len(body), 1)
    del body
    for start in range(0, len(rows), size):
        yield from _split(name, rows[start : start + size])


def revision_of(chunks: Iterable[bytes]) -> int:
    """Return the revision of a snapshot. All chunks are consumed, but only the head is parsed.

    Raises DataDamaged or UnknownFormat.
    """
    rest = iter(chunks)
    revision = head_of(rest).revision
    deque(rest, maxlen=0)
    return revision


def head_of(chunks: Iterable[bytes]) -> Head:
    """Return the first frame of a snapshot, from as few chunks as possible. Raises DataDamaged."""
    _, body = next(_frames(chunks), (0, b""))
    try:
        return _head.decode(body)
    except msgspec.DecodeError as error:
        raise _damaged(f"its head cannot be read ({error})", 0) from error


class Contents:
    """Parsed and verified snapshot, not yet loaded into a machine.

    Args:
        check: called with the head before the rest is read; may raise to reject the snapshot.
        notes: the decoder of a batch of rows, for each section of notes.

    Attributes:
        rows: those of each table, and of each section of notes.
    """

    def __init__(
        self,
        tables: Sequence[Table[Any, Any]],
        check: Callable[[Head], None],
        notes: Mapping[str, Callable[[msgspec.Raw], list[tuple[Any, Any]]]] | None = None,
    ) -> None:
        self._readers = {**{table.name: table.read for table in tables}, **(notes or {})}
        self.rows: dict[str, dict[Any, Any]] = {name: {} for name in self._readers}
        self.armed: dict[Key, Entry] = {}
        self.events: list[tuple[int, bytes]] = []
        self.head = Head(
            magic=MAGIC, format=FORMAT, clock=0, applied=0, digest=0, counters={}, forgotten=0
        )
        self._check = check
        self._count = 0
        self._complete = False

    def read(self, chunks: Iterable[bytes]) -> Iterator[None]:
        """Read a whole snapshot, one frame per step.

        Raises:
            DataDamaged: bytes are missing, altered or left over. The error has the offset.
            UnknownFormat: the data is from a newer version, or is not a state machine snapshot.
        """
        offset = 0
        for number, (at, body) in enumerate(_frames(chunks)):
            offset = at
            try:
                self._read_frame(number, body)
            except (ValueError, TypeError, RecursionError) as error:
                raise _damaged(f"a frame cannot be read ({error})", at) from error
            except _Broken as error:
                raise _damaged(str(error), at) from error
            yield
        if not self._complete:
            raise _damaged("it ends too early", offset)

    def _read_frame(self, number: int, body: bytes) -> None:
        if number == 0:
            self._read_head(body)
            return
        if self._complete:
            raise _Broken("data follows its end")
        name, raw = _named.decode(body)
        if name == "end":
            if msgspec.msgpack.decode(raw, type=int) != self._count:
                raise _Broken("rows are missing")
            self._complete = True
        elif name == "deadlines":
            for kind, which, deadline, sequence in _armed.decode(raw):
                self.armed[kind, which] = (deadline, sequence, (kind, which))
                self._count += 1
        elif name == FEED:
            events = _events.decode(raw)
            self.events += events
            self._count += len(events)
        elif name in self.rows:
            batch = self._readers[name](raw)
            self.rows[name].update(batch)
            self._count += len(batch)
        else:
            raise _Broken(f"the table {name} is unknown")

    def _read_head(self, body: bytes) -> None:
        start = _anything.decode(body)
        if start[:1] != [MAGIC] or len(start) < 2:
            raise UnknownFormat("this is not a state machine snapshot", format=None, known=FORMAT)
        if start[1] != FORMAT:
            raise UnknownFormat.of("the snapshot", start[1], FORMAT)
        self.head = _head.decode(body)
        self._check(self.head)


class _Broken(Exception):
    """A frame has invalid contents."""


def _damaged(what: str, offset: int) -> DataDamaged:
    return DataDamaged(f"the snapshot is damaged at byte {offset}: {what}", offset=offset)


def _frames(chunks: Iterable[bytes]) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and body of each frame, after checking its length and CRC."""
    buffer, offset = bytearray(), 0
    for chunk in chunks:
        buffer += chunk
        start = 0
        while len(buffer) - start >= 8:
            length = int.from_bytes(buffer[start : start + 4])
            if length > FRAME_LIMIT:
                raise _damaged("a frame exceeds the maximum length", offset)
            end = start + 8 + length
            if len(buffer) < end:
                break
            body = bytes(buffer[start + 8 : end])
            if crc32(body) != int.from_bytes(buffer[start + 4 : start + 8]):
                raise _damaged("the checksum of a frame is wrong", offset)
            yield offset, body
            offset += end - start
            start = end
        del buffer[:start]
    if buffer:
        raise _damaged("it ends within a frame", offset)
