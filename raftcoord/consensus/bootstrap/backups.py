"""Backups: a snapshot that leaves its cluster, and the data that another one begins with.

A backup is a snapshot file as it lies on a member's disk, so it is checked to the last byte where
it is read. A new cluster is made by making the data of each of its members from one backup: all
begin with the same state at the same index, and none can be taken for a member of the old one.
"""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NamedTuple, TypeVar

from raftcoord.consensus.environment import Environment, File, RealFile
from raftcoord.consensus.rules.membership import Configuration, Member, encode_configuration
from raftcoord.consensus.settings import NodeSettings
from raftcoord.consensus.storage.contents import PLACEHOLDER
from raftcoord.consensus.storage.folders import make_folder
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.records import SnapshotMarker
from raftcoord.consensus.storage.snapshot_file import Reader, SnapshotMeta
from raftcoord.consensus.storage.snapshots import Snapshots
from raftcoord.errors import ConfigInvalid, DataLocked

_T = TypeVar("_T")


class Download:
    """Snapshot file that is read while the node goes on, and not removed meanwhile.

    revision: the machine's in it.
    """

    def __init__(
        self,
        edges: Environment,
        snapshots: Snapshots,
        file: File,
        marker: SnapshotMarker,
        revision: int,
    ) -> None:
        self._edges = edges
        self._snapshots = snapshots
        self._file = file
        self.marker = marker
        self.revision = revision

    @classmethod
    async def open(
        cls,
        edges: Environment,
        snapshots: Snapshots,
        path: str,
        marker: SnapshotMarker,
        revision: int,
    ) -> "Download":
        """Open the file of a snapshot. Raises OSError."""
        snapshots.begin_download(marker.name)
        try:
            file = await _job(edges, lambda: edges.disk.open(path), lambda file: file.close())
        except BaseException:
            snapshots.end_download(marker.name)
            raise
        return cls(edges, snapshots, file, marker, revision)

    async def read(self, offset: int, size: int) -> bytes:
        """Up to `size` bytes from `offset`. Raises OSError."""
        return await _job(self._edges, lambda: self._file.read(offset, size))

    def close(self) -> None:
        """Close the file after reads that are under way."""
        self._edges.run(self._file.close, lambda _, __: None, lane="bulk")
        self._snapshots.end_download(self.marker.name)


async def _job(
    edges: Environment, job: Callable[[], _T], unwanted: Callable[[_T], object] = lambda _: None
) -> _T:
    """What the job gives. unwanted: is given that where nobody waits for it any more."""
    future: asyncio.Future[_T] = asyncio.get_running_loop().create_future()

    def done(result: Any, error: BaseException | None) -> None:
        if future.done():
            if error is None:
                unwanted(result)
        elif error is None:
            future.set_result(result)
        else:
            future.set_exception(error)

    edges.run(job, done, lane="bulk")
    try:
        return await future
    except asyncio.CancelledError:
        if future.done() and not future.cancelled() and future.exception() is None:
            unwanted(future.result())
        raise


class Backup(NamedTuple):
    """What a backup says of itself. size: bytes. crc: of all of them."""

    meta: SnapshotMeta
    size: int
    crc: int


def read(path: str, take: Callable[[Iterable[bytes]], object]) -> Backup:
    """Read a backup, and verify all of it; blocking.

    Args:
        take: is given the state's chunks, and reads them to the end. What it makes of them is
            worth nothing where this raises.

    Raises:
        DataMissing, DataDamaged, UnknownFormat: as `Snapshots.load`. What `take` raises.
    """
    reader = Reader(partial(RealFile, create=False, read_only=True), path)
    try:
        meta = reader.meta(None)
        chunks = reader.chunks()
        take(chunks)
        for _ in chunks:  # whoever knows the state's end need not read to the file's
            pass
        return Backup(meta, reader.offset, reader.crc)
    finally:
        reader.close()


def make_data(
    edges: Environment,
    settings: NodeSettings,
    chunks: Iterable[bytes],
    *,
    index: int,
    clock: int,
    birth: int,
) -> None:
    """Make a member's first data: nothing of it is there, or all; blocking.

    Args:
        chunks: the state that all members begin with.
        index, clock: of the last entry in it.
        birth: a number that the members of this cluster share, and no other's have: 1 to 2^48.

    Raises:
        ConfigInvalid: there is data already. DataLocked. OSError.
    """
    disk, data = edges.disk, settings.data
    make_folder(disk, data)
    if not disk.lock(f"{data}/lock"):
        raise DataLocked.of(data)
    if Journal.exists(edges, f"{data}/journal"):
        raise ConfigInvalid(
            f"{data} holds data already: a new cluster begins in an empty folder", field="node.data"
        )
    begin(edges, settings, chunks, index=index, clock=clock, birth=birth)


def begin(
    edges: Environment,
    settings: NodeSettings,
    chunks: Iterable[bytes],
    *,
    index: int,
    clock: int,
    birth: int,
    number: int = 1,
) -> None:
    """Make a member's first data in a folder that is locked; as `make_data`.

    number: of the journal's first file, see `Journal.create`.
    """
    members = {
        name: Member(address.peer, address.http, incarnation=birth)
        for name, address in sorted(settings.members.items())
    }
    configuration = encode_configuration(Configuration(members, origin=birth))
    meta = SnapshotMeta(settings.cluster, index, 0, configuration, clock)
    snapshots = Snapshots(edges, f"{settings.data}/snapshots", cluster=settings.cluster)
    Journal.create(
        edges,
        f"{settings.data}/journal",
        cluster=settings.cluster,
        node=settings.id,
        incarnation=birth,
        base=[(PLACEHOLDER, index, 0)],
        commit=index,
        segment_bytes=settings.segment_bytes,
        snapshot=snapshots.write(meta, chunks),
        number=number,
    )
