"""On-disk format of a snapshot.

    prefix  magic | u32 format | u32 crc of both
    head    u32 length | u32 crc | msgpack of SnapshotMeta
    chunk   u32 length | u32 crc | bytes          (repeated)
    end     u32 0 | u32 number of chunks | u64 length of the file | u32 crc of all before

All numbers are little-endian. Each chunk is verified before it is returned. A file is damaged if
its end mark is missing or followed by more bytes.
"""

from collections.abc import Callable, Iterable, Iterator
from struct import Struct
from typing import Final
from zlib import crc32

import msgspec

from raftcoord.consensus.environment import File
from raftcoord.consensus.storage.recovery import damaged
from raftcoord.errors import ConfigInvalid, DataMissing, UnknownFormat

FORMAT: Final = 1

_MAGIC: Final = b"RCsnap\x0d\x0a"
_PREFIX: Final = Struct("<8sII")
_PIECE: Final = Struct("<II")
_END: Final = Struct("<IIQI")
_TAIL: Final = Struct("<QI")
_PREFIX_CRC: Final = crc32(_MAGIC + FORMAT.to_bytes(4, "little"))
SYNC_EVERY: Final = 1 << 20
"""Bytes written between syncs. A file system flushes all dirty data before it completes a sync of
any file. A 107 MB snapshot delayed a journal record by 55 to 102 ms; with a sync per MiB, by 4 to 7
ms.
"""
_PIECE_LIMIT: Final = 64 << 20


class SnapshotMeta(msgspec.Struct, frozen=True, array_like=True):
    """Metadata of a snapshot.

    Attributes:
        cluster: name of the cluster.
        index: index of the last included log entry.
        term: term of that entry.
        configuration: the encoded membership as of that entry.
        clock: cluster time in ms as of that entry.
    """

    cluster: str
    index: int
    term: int
    configuration: bytes
    clock: int


def _piece_crc(offset: int, data: bytes) -> int:
    return crc32(data, offset & 0xFFFFFFFF)


class Encoder:
    """Producer of the bytes of one snapshot file.

    Attributes:
        size: bytes so far.
        crc: their CRC-32.
    """

    def __init__(self) -> None:
        self.size = self.crc = 0

    def parts(self, meta: SnapshotMeta, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the file in parts. An empty chunk gives an empty part."""
        yield self._add(_PREFIX.pack(_MAGIC, FORMAT, _PREFIX_CRC))
        yield self._piece(msgspec.msgpack.encode(meta))
        count = 0
        for chunk in chunks:
            yield self._piece(chunk) if chunk else b""  # a length of 0 is the end mark
            count += bool(chunk)
        yield self._add(_END.pack(0, count, self.size + _END.size, self.crc))

    def _piece(self, data: bytes) -> bytes:
        return self._add(_PIECE.pack(len(data), _piece_crc(self.size, data)) + data)

    def _add(self, data: bytes) -> bytes:
        self.size += len(data)
        self.crc = crc32(data, self.crc)
        return data


def write_all(file: File, meta: SnapshotMeta, chunks: Iterable[bytes]) -> tuple[int, int]:
    """Write a snapshot and sync all but its last block; return size and CRC of the file."""
    encoder, written = Encoder(), 0
    block: list[bytes] = []
    for part in encoder.parts(meta, chunks):
        block.append(part)
        if encoder.size - written >= SYNC_EVERY:
            file.write(b"".join(block))
            file.sync()
            block, written = [], encoder.size
    file.write(b"".join(block))
    return encoder.size, encoder.crc


class Reader:
    """Sequential reader that verifies each part of a snapshot file."""

    def __init__(self, opened: Callable[[str], File], path: str) -> None:
        self.path = path
        self.offset = 0
        self.crc = 0
        try:
            self._file = opened(path)
        except FileNotFoundError as error:
            raise DataMissing(f"there is no snapshot {path}", file=path) from error

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def _read(self, count: int, at: int) -> bytes:
        data = self._file.read(self.offset, count)
        if len(data) < count:
            raise damaged(self.path, at, "the file ends before its end mark")
        self.offset += count
        self.crc = crc32(data, self.crc)
        return data

    def _piece(self, length: int, crc: int, at: int) -> bytes:
        if length > _PIECE_LIMIT:
            raise damaged(self.path, at, "the length of a chunk is damaged")
        data = self._read(length, at)
        if _piece_crc(at, data) != crc:
            raise damaged(self.path, at, "the chunk is damaged")
        return data

    def meta(self, cluster: str | None) -> SnapshotMeta:
        """Read the metadata. Call this before `chunks`.

        Args:
            cluster: the expected cluster name; None accepts any.

        Raises:
            DataDamaged, UnknownFormat, ConfigInvalid: see `Snapshots.load`.
        """
        prefix = self._read(_PREFIX.size, 0)
        magic, version, crc = _PREFIX.unpack(prefix)
        if magic != _MAGIC or crc != crc32(prefix[:12]):
            raise damaged(self.path, 0, "the file does not start with a snapshot header")
        if version != FORMAT:
            raise UnknownFormat.of(self.path, version, FORMAT, file=self.path)
        at = self.offset
        length, crc = _PIECE.unpack(self._read(_PIECE.size, at))
        head = self._piece(length, crc, at)
        try:
            meta = msgspec.msgpack.decode(head, type=SnapshotMeta)
        except ValueError as error:
            raise damaged(self.path, at, "the metadata is damaged") from error
        if cluster is not None and meta.cluster != cluster:
            raise ConfigInvalid(
                f"{self.path} is a snapshot of cluster {meta.cluster}, not of {cluster}",
                file=self.path,
                cluster=meta.cluster,
            )
        return meta

    def chunks(self) -> Iterator[bytes]:
        """Yield the verified chunks, then verify the end mark.

        Raises:
            DataDamaged: a part is corrupt. The error has the fields `file` and `offset`.
        """
        count = 0
        while True:
            at, crc_before = self.offset, self.crc
            length, second = _PIECE.unpack(self._read(_PIECE.size, at))
            if length == 0:
                break
            yield self._piece(length, second, at)
            count += 1
        size, crc = _TAIL.unpack(self._read(_TAIL.size, at))
        if (second, size, crc) != (count, self.offset, crc_before):
            raise damaged(self.path, at, "the end mark is damaged")
        if self._file.size() != self.offset:
            raise damaged(self.path, self.offset, "unexpected data after the end mark")
