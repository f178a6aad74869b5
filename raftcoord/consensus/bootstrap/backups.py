"""Downloading backups, and creating a new cluster from one.

A backup has the format of a snapshot file, so reading it verifies every byte. It is converted from
the node's snapshot while it is sent, because a copy would need disk space. A first pass finds its
size, by which clients detect a broken download.

To restore a backup, each member's data is created from it. All members then start with the same
state at the same index, and none can be mistaken for a member of the old cluster.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple, TypeVar

from raftcoord.consensus.bootstrap.startup import new_salt, require_initial
from raftcoord.consensus.environment import Environment, File, RealFile
from raftcoord.consensus.rules.membership import Configuration, Member, encode_configuration
from raftcoord.consensus.settings import NodeSettings
from raftcoord.consensus.storage.contents import PLACEHOLDER
from raftcoord.consensus.storage.folders import make_folder
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.records import SnapshotMarker
from raftcoord.consensus.storage.snapshot_file import Encoder, Reader, SnapshotMeta
from raftcoord.consensus.storage.snapshots import Snapshots
from raftcoord.errors import ConfigInvalid, DataDamaged, DataLocked

PARTS_PER_JOB: Final = 16
"""Chunks that one job converts, about 1 MiB. The other jobs of its lane run in between."""

_T = TypeVar("_T")
Conversion = Callable[[Iterable[bytes]], Iterable[bytes]]
"""Turns the chunks of a snapshot into those of a backup. It gives the same result every time."""


class Download:
    """Open snapshot file, protected from removal while a client downloads it.

    Attributes:
        revision: the state machine's revision in the snapshot.
    """

    def __init__(
        self,
        environment: Environment,
        snapshots: Snapshots,
        file: File,
        marker: SnapshotMarker,
        revision: int,
    ) -> None:
        self._environment = environment
        self._snapshots = snapshots
        self._file = file
        self.marker = marker
        self.revision = revision
        self._parts: Iterator[bytes] = iter(())
        self._unread = b""

    @classmethod
    async def open(
        cls,
        environment: Environment,
        snapshots: Snapshots,
        path: str,
        marker: SnapshotMarker,
        revision: int,
    ) -> "Download":
        """Open the file of a snapshot. Raises OSError."""
        snapshots.begin_download(marker.name)
        try:
            file = await _job(
                environment, lambda: environment.disk.open(path), lambda file: file.close()
            )
        except BaseException:
            snapshots.end_download(marker.name)
            raise
        return cls(environment, snapshots, file, marker, revision)

    async def prepare(self, convert: Conversion) -> int:
        """Prepare the backup for `read`, and return its size. Close the file if that fails.

        Raises:
            DataDamaged: the snapshot is corrupt or cannot be read.
        """
        size, self._parts = 0, self._converted(convert)
        try:
            while (data := await self._next_parts()) is not None:
                size += len(data)
        except BaseException as error:
            self.close()
            if isinstance(error, OSError):
                text = f"{self.marker.name} cannot be read: {error.strerror}; try another node"
                raise DataDamaged(text, file=self.marker.name, offset=0) from error
            raise
        self._parts = self._converted(convert)
        return size

    async def read(self, size: int) -> bytes:
        """Read the next bytes of the backup, up to `size`. Raises OSError."""
        while not self._unread:
            try:
                data = await self._next_parts()
            except DataDamaged as error:
                raise OSError(error.detail) from error
            if data is None:
                break
            self._unread = data
        data, self._unread = self._unread[:size], self._unread[size:]
        return data

    def _converted(self, convert: Conversion) -> Iterator[bytes]:
        reader = Reader(lambda _: self._file, self.marker.name)
        yield from Encoder().parts(reader.meta(None), convert(reader.chunks()))

    async def _next_parts(self) -> bytes | None:
        """Convert a little more, off the loop. Return None at the end."""
        parts = await _job(self._environment, lambda: list(islice(self._parts, PARTS_PER_JOB)))
        return b"".join(parts) if parts else None

    def close(self) -> None:
        """Close the file after pending reads have finished."""
        self._environment.run(self._file.close, lambda _, __: None, lane="bulk")
        self._snapshots.end_download(self.marker.name)


async def _job(
    environment: Environment,
    job: Callable[[], _T],
    unwanted: Callable[[_T], object] = lambda _: None,
) -> _T:
    """Run `job` off the loop and return its result, or pass that to `unwanted` if cancelled."""
    future: asyncio.Future[_T] = asyncio.get_running_loop().create_future()

    def done(result: Any, error: BaseException | None) -> None:
        if future.done():
            if error is None:
                unwanted(result)
        elif error is None:
            future.set_result(result)
        else:
            future.set_exception(error)

    environment.run(job, done, lane="bulk")
    try:
        return await future
    except asyncio.CancelledError:
        if future.done() and not future.cancelled() and future.exception() is None:
            unwanted(future.result())
        raise


class Backup(NamedTuple):
    """Metadata of a backup, with the size in bytes and the CRC-32 of the file."""

    meta: SnapshotMeta
    size: int
    crc: int


def read(path: str, take: Callable[[Iterable[bytes]], object]) -> Backup:
    """Read and verify a whole backup. Blocks.

    Args:
        take: consumes the chunks of the state; its exceptions propagate. Discard its work if this
            function raises.

    Raises:
        DataMissing, DataDamaged, UnknownFormat: see `Snapshots.load`.
    """
    with _open(path) as reader:
        meta = reader.meta(None)
        chunks = reader.chunks()
        take(chunks)
        for _ in chunks:  # `take` may stop before the end of the file
            pass
        return Backup(meta, reader.offset, reader.crc)


def read_meta(path: str) -> SnapshotMeta:
    """Read only the metadata of a backup or a snapshot. Blocks, and raises like `read`."""
    with _open(path) as reader:
        return reader.meta(None)


def _open(path: str) -> closing[Reader]:
    return closing(Reader(partial(RealFile, create=False, read_only=True), path))


def make_data(
    environment: Environment,
    settings: NodeSettings,
    chunks: Iterable[bytes],
    *,
    index: int,
    clock: int,
    birth: int,
) -> None:
    """Create a member's initial data atomically. Blocks.

    Args:
        chunks: the state that all members start with.
        index: index of the last entry in that state.
        clock: cluster time of that entry.
        birth: a number from 1 to 2^48 that only the members of this cluster share.

    Raises:
        ConfigInvalid: the folder already contains data, or the node is not an initial member.
        DataLocked: another process is using the folder.
        OSError: the disk is full or has failed.
    """
    require_initial(settings)
    disk, data = environment.disk, settings.data
    make_folder(disk, data)
    if not disk.lock(f"{data}/lock"):
        raise DataLocked.of(data)
    if Journal.exists(environment, f"{data}/journal"):
        raise ConfigInvalid(
            f"{data} already contains data; use an empty folder for a new cluster",
            field="node.data",
        )
    write_initial_data(environment, settings, chunks, index=index, clock=clock, birth=birth)


def write_initial_data(
    environment: Environment,
    settings: NodeSettings,
    chunks: Iterable[bytes],
    *,
    index: int,
    clock: int,
    birth: int,
    number: int = 1,
) -> None:
    """Write a member's initial data into a folder that is already locked; see `make_data`.

    Args:
        number: number of the journal's first file; see `Journal.create`.
    """
    members = {
        name: Member(address.peer, address.http, incarnation=birth)
        for name, address in sorted(settings.members.items())
    }
    configuration = encode_configuration(Configuration(members, origin=birth))
    meta = SnapshotMeta(settings.cluster, index, 0, configuration, clock)
    snapshots = Snapshots(environment, f"{settings.data}/snapshots", cluster=settings.cluster)
    Journal.create(
        environment,
        f"{settings.data}/journal",
        cluster=settings.cluster,
        node=settings.id,
        incarnation=birth,
        base=[(PLACEHOLDER, index, 0)],
        commit=index,
        segment_bytes=settings.segment_bytes,
        snapshot=snapshots.write(meta, chunks),
        number=number,
        salt=new_salt(settings, environment),
    )
