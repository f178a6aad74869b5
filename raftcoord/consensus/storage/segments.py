"""Journal files: names, headers and detection of torn writes.

A file starts with a fixed prefix (magic, format) and a header record. The header holds the owner,
the previous file and its end offset, and a checkpoint of all state except the log entries, so
earlier files can be deleted. It is written only after all earlier files are synced.
"""

from dataclasses import dataclass
from struct import Struct
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from raftcoord.consensus.environment import Disk
from raftcoord.consensus.storage import records
from raftcoord.consensus.storage.contents import Contents
from raftcoord.consensus.storage.records import Kind, SnapshotMarker
from raftcoord.errors import UnknownFormat

FORMAT: Final = 1
SECTOR: Final = 512
HEADER_LIMIT: Final = 64 << 10

_MAGIC: Final = b"RCjrnl\x0d\x0a"
_PREFIX: Final = Struct("<8sII")
_NAME: Final = "journal-"
_END: Final = ".log"
_WATERMARK: Final = ".watermark-"
_ZEROS: Final = bytes(64 << 10)


@dataclass(frozen=True, slots=True)
class Owner:
    """The node that a journal belongs to."""

    cluster: str
    node: str
    incarnation: int


class Header(msgspec.Struct, frozen=True, array_like=True):
    """Header of a journal file, with a checkpoint of the state before it.

    Attributes:
        cluster, node, incarnation: see `Owner`.
        size: preallocated length of the file in bytes.
        previous: number of the previous file; 0 in a journal's first file.
        previous_end: offset at which the previous file's records end; 0 in the first file.
        next: index of the next entry.
        boot, term, vote, commit, snapshot, abstains: see `Contents`.
        began_late, salt: likewise. Builds before 0.9.0 neither write nor read them.
    """

    cluster: str
    node: str
    incarnation: int
    size: int
    previous: int
    previous_end: int
    next: int
    boot: int
    term: int
    vote: str | None
    commit: int
    snapshot: SnapshotMarker | None
    abstains: bool
    began_late: bool = False
    salt: int = 0

    @classmethod
    def of(cls, contents: Contents, owner: Owner, previous: tuple[int, int], size: int) -> "Header":
        """Return the header for a file that continues from `contents`."""
        return cls(
            cluster=owner.cluster,
            node=owner.node,
            incarnation=owner.incarnation,
            size=size,
            previous=previous[0],
            previous_end=previous[1],
            next=contents.next,
            boot=contents.boot,
            term=contents.term,
            vote=contents.vote,
            commit=contents.commit,
            snapshot=contents.snapshot,
            abstains=contents.abstains,
            began_late=contents.began_late,
            salt=contents.salt,
        )

    @property
    def owner(self) -> Owner:
        """The node that the journal belongs to."""
        return Owner(self.cluster, self.node, self.incarnation)

    def contents(self) -> Contents:
        """Return the checkpoint, with an empty log that starts at `next`."""
        contents = Contents(self.next)
        contents.boot = self.boot
        contents.term, contents.vote = self.term, self.vote
        contents.commit, contents.snapshot = self.commit, self.snapshot
        contents.abstains = self.abstains
        contents.began_late = self.began_late
        contents.salt = self.salt
        return contents

    def agrees(self, contents: Contents) -> bool:
        """Return whether the replayed `contents` match this checkpoint."""
        return (
            self.next == contents.next
            and self.boot == contents.boot
            and (self.term, self.vote) == (contents.term, contents.vote)
            and self.commit == contents.commit
            and self.snapshot == contents.snapshot
            and (self.abstains or not contents.abstains)
        )


def name(number: int) -> str:
    """Return the name of the journal file `number`."""
    return f"{_NAME}{number:08d}{_END}"


def number_of(file: str) -> int | None:
    """Return the number in a journal file's name, or None for any other file."""
    digits = file.removeprefix(_NAME).removesuffix(_END)
    if digits.isdecimal() and digits.isascii() and file == name(int(digits)):
        return int(digits)
    return None


class Watermark(NamedTuple):
    """The file `number` and the offset `end` up to which a running node has synced its journal.

    A node that loses its files stores this in the name of an empty file, which needs no disk space
    and cannot be torn. A journal beside it that ends earlier is a stale copy. A complete copy
    reaches the watermark, and so does the file with which the node replaces its journal.
    """

    number: int
    end: int

    @property
    def name(self) -> str:
        """Name of the watermark's file."""
        return f"{name(self.number)}{_WATERMARK}{self.end}"


def watermark_of(file: str) -> Watermark | None:
    """Return the watermark in a file's name, or None for any other file."""
    journal_file, _, end = file.partition(_WATERMARK)
    number = number_of(journal_file)
    return Watermark(number, int(end)) if number is not None and end.isdecimal() else None


def has_journal(disk: Disk, folder: str) -> bool:
    """Return whether the folder contains a journal, even a damaged or unfinished one."""
    files = disk.list(folder) if disk.exists(folder) else []
    return any(number_of(file) is not None or watermark_of(file) for file in files)


def encode_header(header: Header, number: int) -> bytes:
    """Encode the prefix and header of the file `number`."""
    start = crc32(_MAGIC + FORMAT.to_bytes(4, "little"))
    prefix = _PREFIX.pack(_MAGIC, FORMAT, start)
    payload = msgspec.msgpack.encode(header)
    return prefix + records.encode(Kind.HEADER, payload, len(prefix), _header_seed(number))


def first_bytes(
    contents: Contents,
    owner: Owner,
    previous: tuple[int, int],
    number: int,
    needed: int,
    usual: int,
) -> tuple[bytes, int]:
    """Return the encoded header of file `number` and a file size with `needed` bytes free.

    The size leaves space for a final sync marker, so that a batch can always be closed.
    """
    longest = encode_header(Header.of(contents, owner, previous, 1 << 62), number)
    size = max(usual, len(longest) + needed + records.SYNCED_SIZE)
    return encode_header(Header.of(contents, owner, previous, size), number), size


def decode_header(data: bytes, number: int, file: str) -> tuple[Header, int] | None:
    """Return the header and its end offset, or None if it is missing or damaged.

    Raises:
        UnknownFormat: a newer version wrote the file.
    """
    if len(data) < _PREFIX.size:
        return None
    magic, version, crc = _PREFIX.unpack_from(data)
    if magic != _MAGIC or crc != crc32(data[:12]):
        return None
    if version != FORMAT:
        raise UnknownFormat.of(file, version, FORMAT, file=file)
    record = records.decode(data, _PREFIX.size, _header_seed(number))
    if record is None or record[0] != Kind.HEADER:
        return None
    try:
        header = msgspec.msgpack.decode(record[1], type=Header)
    except ValueError:
        return None
    return header, _PREFIX.size + records.OVERHEAD + len(record[1])


def _header_seed(number: int) -> int:
    # Omit cluster and node, so that a foreign header is reported as foreign rather than damaged.
    return records.seed("", "", number)


def is_blank(data: bytes, offset: int) -> bool:
    """Return whether the bytes from `offset` on are still zero, as preallocated."""
    # Each start checks whole files. `rstrip` would examine them byte by byte.
    step = len(_ZEROS)
    return all(_ZEROS.startswith(data[at : at + step]) for at in range(offset, len(data), step))


def is_unfinished(data: bytes, offset: int) -> bool:
    """Return whether the invalid record at `offset`, after the last sync marker, is a torn write.

    A process killed while writing leaves a prefix, and a power failure leaves some sectors zero.
    Either way, a part of the record that is never zero is zero. Such a write was never synced, so
    nothing depends on it. Any other invalid record was once complete and may have been
    acknowledged.
    """
    written = len(data.rstrip(b"\0"))
    head = offset + records.HEAD.size
    if written < head or _has_blank_piece(data, offset, head):
        return True
    _, length, _, echo = records.HEAD.unpack_from(data, offset)
    # The check field does not cover the length's highest bit, and no record is that long.
    if echo != records.check(length) or length >> 31:
        return False
    end = head + length + len(records.END)
    return written < end or _has_blank_piece(data, offset, end)


def is_unfinished_header(data: bytes) -> bool:
    """Return whether an invalid file header is a torn write."""
    return len(data.rstrip(b"\0")) < _PREFIX.size or is_unfinished(data, _PREFIX.size)


def _has_blank_piece(data: bytes, offset: int, end: int) -> bool:
    while offset < end:
        border = min(end, (offset // SECTOR + 1) * SECTOR)
        if not any(data[offset:border]):
            return True
        offset = border
    return False
