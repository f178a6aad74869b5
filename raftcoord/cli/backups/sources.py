"""The cluster that a backup comes from, as its own first bytes state it.

A download is identified in the same way as a file, so the result depends neither on the node's
version nor on the permission to read anything but the backup.
"""

from pathlib import Path
from typing import Final, NamedTuple, Self, cast

from msgspec import DecodeError

from raftcoord.consensus.environment import File
from raftcoord.consensus.rules.membership import decode_configuration
from raftcoord.consensus.storage.recovery import damaged
from raftcoord.consensus.storage.snapshot_file import Reader
from raftcoord.errors import RaftcoordError
from raftcoord.machine.lineage import Lineage
from raftcoord.machine.store.snapshot import CHUNK

START_BYTES: Final = 4 * CHUNK
"""Bytes that suffice to identify a backup: its metadata and its first chunk."""


class _Start:
    """The first bytes of a backup, as the part of `File` that a `Reader` needs for them."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def read(self, offset: int, size: int) -> bytes:
        return self._data[offset : offset + size]

    def size(self) -> int:
        return len(self._data)


class Source(NamedTuple):
    """The cluster that a backup comes from.

    Args:
        origin: see `consensus.rules.identity`; 0 if the cluster had none yet.
    """

    name: str
    origin: int
    lineage: Lineage

    @classmethod
    def parse(cls, start: bytes, name: str) -> Self:
        """Identify a backup by its first `START_BYTES`.

        Args:
            name: where the bytes come from, for errors.

        Raises:
            DataDamaged: they are damaged, or not those of a backup.
            UnknownFormat: a later version has written them.
        """
        reader = Reader(lambda _: cast(File, _Start(start)), name)
        meta = reader.meta(None)
        try:
            origin = decode_configuration(meta.configuration).origin if meta.configuration else 0
        except DecodeError as error:
            raise damaged(name, 0, "the list of members cannot be read") from error
        return cls(meta.cluster, origin, Lineage.of(reader.chunks()))

    @classmethod
    def read(cls, file: Path) -> Self:
        """Identify a file. Raises like `parse`, or OSError."""
        with file.open("rb") as opened:
            return cls.parse(opened.read(START_BYTES), str(file))

    def is_same(self, other: Self) -> bool:
        """Return whether both are the same cluster, and not only of the same name."""
        if self.origin and other.origin and self.origin != other.origin:
            return False
        return (self.name, self.lineage) == (other.name, other.lineage)

    def supersedes(self, file: Path) -> bool:
        """Return whether the file certainly comes from this cluster or from an ancestor."""
        try:
            other = self.read(file)
        except (RaftcoordError, OSError):
            return False
        return self.is_same(other) or self.lineage.descends_from(other.lineage)
