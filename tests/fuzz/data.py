"""Fuzz targets for log entries, snapshots and backups."""

import zlib
from collections.abc import Iterator
from functools import cache
from random import Random

import msgspec
from hypothesis import strategies as st

from raftcoord.commands import Envelope, RaiseLevel, decode, encode, level_of
from raftcoord.consensus.storage.snapshot_file import Reader, SnapshotMeta, write_all
from raftcoord.errors import (
    CannotApply,
    DataDamaged,
    InternalError,
    Malformed,
    NodeTooOld,
    UnknownFormat,
)
from raftcoord.machine import Machine
from tests.fuzz.values import damaged, like
from tests.machine.logs import LogMaker

ENTRIES = st.builds(
    lambda level, envelope: bytes((level,)) + envelope,
    st.sampled_from([1, 1, 1, 1, 0, 2, 0x7F, 0xFF]),
    damaged(like(Envelope).map(msgspec.msgpack.encode)),
)


@cache
def furnished(seed: int) -> tuple[bytes, ...]:
    """Return the packed state of a machine with a long random history."""
    machine = Machine()
    maker = LogMaker(Random(seed), machine)
    for _ in range(120):
        machine.apply(*maker.entry())
    return tuple(machine.pack())


def entry(payload: bytes) -> None:
    """Check that an entry is either rejected, or round-trips and gets a reply."""
    if not payload:
        return  # an entry without a command, which is not decoded
    try:
        envelope = decode(payload)
    except (CannotApply, NodeTooOld):
        return
    try:
        again = encode(envelope)
    except Malformed:
        return  # it raises the feature level to an unknown one
    try:
        assert encode(decode(again)) == again  # compare bytes, because NaN != NaN
    except NodeTooOld:
        return  # a future version of the command
    machine = Machine()
    machine.restore(furnished(len(payload) % 8))
    # The leader appends no entry above the cluster's feature level.
    raised = encode(Envelope("", 0, 0, 0, "", RaiseLevel(level_of(again))))
    machine.apply(machine.applied + 1, 9, machine.clock, raised)
    try:
        applied = machine.apply(machine.applied + 1, 9, machine.clock + 1, again)
    except CannotApply:
        return
    assert not isinstance(applied.reply, InternalError), machine.alarms
    copy = Machine()
    copy.restore(machine.pack())
    assert b"".join(copy.pack()) == b"".join(machine.pack())


def bodies(packed: bytes) -> Iterator[bytes]:
    """Yield the frames of a packed state, without length and checksum."""
    while packed:
        size = int.from_bytes(packed[:4])
        yield packed[8 : 8 + size]
        packed = packed[8 + size :]


@st.composite
def states(draw: st.DrawFn) -> bytes:
    """Draw a corrupted packed state, with or without matching checksums."""
    whole = b"".join(furnished(draw(st.integers(0, 7))))
    if draw(st.booleans()):
        return draw(damaged(st.just(whole)))
    frames = list(bodies(whole))
    at = draw(st.integers(0, len(frames) - 1))
    frames[at] = draw(damaged(st.just(frames[at])))
    return b"".join(len(it).to_bytes(4) + zlib.crc32(it).to_bytes(4) + it for it in frames)


def state(packed: bytes) -> None:
    """Check that a state is either restored completely, or rejected without any change."""
    machine = Machine()
    try:
        machine.restore([packed])
    except (DataDamaged, UnknownFormat, NodeTooOld):
        assert machine.applied == 0
        assert not machine.digest()
        return
    list(machine.pack())


class Memory:
    """An in-memory file."""

    def __init__(self, data: bytes = b"") -> None:
        self.data = bytearray(data)

    def write(self, data: bytes) -> None:
        self.data += data

    def read(self, offset: int, size: int) -> bytes:
        return bytes(self.data[offset : offset + size])

    def size(self) -> int:
        return len(self.data)

    def close(self) -> None:
        pass


META = SnapshotMeta("blue", 7, 2, b"members", 1_000)


def written(chunks: list[bytes]) -> bytes:
    """Return a snapshot file with these chunks."""
    file = Memory()
    write_all(file, META, chunks)  # type: ignore[arg-type]
    return bytes(file.data)


SNAPSHOTS = damaged(st.lists(st.binary(max_size=40), max_size=4).map(written))


def snapshot(data: bytes) -> None:
    """Check that a snapshot file is either rejected or round-trips exactly."""
    reader = Reader(lambda _: Memory(data), "kept.snap")  # type: ignore[arg-type, return-value]
    try:
        meta, chunks = reader.meta(None), list(reader.chunks())
    except (DataDamaged, UnknownFormat):
        return
    file = Memory()
    write_all(file, meta, chunks)  # type: ignore[arg-type]
    assert file.data == data
