"""What a node reads from its disk, or from a backup that somebody gives it."""

import zlib
from collections.abc import Iterator
from functools import cache
from random import Random

import msgspec
from hypothesis import strategies as st

from raftcoord.commands import Envelope, decode, encode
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
    """A machine in which much has happened, packed."""
    machine = Machine()
    maker = LogMaker(Random(seed), machine)
    for _ in range(120):
        machine.apply(*maker.entry())
    return tuple(machine.pack())


def entry(payload: bytes) -> None:
    """Known or not; and whatever is known is written and read as it is, and answered."""
    if not payload:
        return  # an entry without a command, which is not decoded
    try:
        envelope = decode(payload)
    except (CannotApply, NodeTooOld):
        return
    try:
        again = encode(envelope)
    except Malformed:
        return  # it raises the level to one that there cannot be
    try:
        assert encode(decode(again)) == again  # bytes, for NaN is not NaN
    except NodeTooOld:
        return  # a version of the command that is to come
    machine = Machine()
    machine.restore(furnished(len(payload) % 8))
    try:
        applied = machine.apply(machine.applied + 1, 9, machine.clock + 1, again)
    except CannotApply:
        return
    assert not isinstance(applied.reply, InternalError), machine.alarms
    copy = Machine()
    copy.restore(machine.pack())
    assert b"".join(copy.pack()) == b"".join(machine.pack())


def bodies(packed: bytes) -> Iterator[bytes]:
    """The frames of a packed state, without length and checksum."""
    while packed:
        size = int.from_bytes(packed[:4])
        yield packed[8 : 8 + size]
        packed = packed[8 + size :]


@st.composite
def states(draw: st.DrawFn) -> bytes:
    """A packed state with something wrong in it, with checksums that do not know of it, or do."""
    whole = b"".join(furnished(draw(st.integers(0, 7))))
    if draw(st.booleans()):
        return draw(damaged(st.just(whole)))
    frames = list(bodies(whole))
    at = draw(st.integers(0, len(frames) - 1))
    frames[at] = draw(damaged(st.just(frames[at])))
    return b"".join(len(it).to_bytes(4) + zlib.crc32(it).to_bytes(4) + it for it in frames)


def state(packed: bytes) -> None:
    """Taken whole, or refused with everything as it was."""
    machine = Machine()
    try:
        machine.restore([packed])
    except (DataDamaged, UnknownFormat, NodeTooOld):
        assert machine.applied == 0
        assert not machine.digest()
        return
    list(machine.pack())


class Memory:
    """A file."""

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
    """A snapshot file."""
    file = Memory()
    write_all(file, META, chunks)  # type: ignore[arg-type]
    return bytes(file.data)


SNAPSHOTS = damaged(st.lists(st.binary(max_size=40), max_size=4).map(written))


def snapshot(data: bytes) -> None:
    """Refused, or exactly what is written of the same state."""
    reader = Reader(lambda _: Memory(data), "kept.snap")  # type: ignore[arg-type, return-value]
    try:
        meta, chunks = reader.meta(None), list(reader.chunks())
    except (DataDamaged, UnknownFormat):
        return
    file = Memory()
    write_all(file, meta, chunks)  # type: ignore[arg-type]
    assert file.data == data
