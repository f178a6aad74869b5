"""`raftcoord snapshot`: save, inspect and restore backups."""

from __future__ import annotations

import asyncio
import os
import ssl
import tempfile
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from hashlib import blake2b
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

import aiohttp
import click

from raftcoord.cli.backups import files, pruning, replacing
from raftcoord.cli.backups.hazards import CLOSED_LOCKS, ancestors, hazards, snapshot_hazards
from raftcoord.cli.backups.sources import START_BYTES, Source
from raftcoord.cli.cluster.reports import most_informative
from raftcoord.cli.shared.common import (
    AS_JSON,
    LOST_TRANSACTIONS,
    NODES,
    OFFLINE,
    PLAINTEXT,
    SINCE,
    duration,
    echo,
    fail,
    getter,
    refuse_as_root,
    require_new_name,
    show,
    tls_options,
    warn,
)
from raftcoord.cli.shared.posix import require_posix
from raftcoord.client import Client
from raftcoord.client.errors import Unavailable, require_cluster
from raftcoord.client.extensions import request
from raftcoord.client.transport.addresses import (
    create_tls_context,
    parse_addresses,
)
from raftcoord.client.transport.credentials import Credential
from raftcoord.client.transport.http_connection import (
    NotFromNode,
    not_from_node,
    parse_node_response,
)
from raftcoord.client.transport.stream import error_of
from raftcoord.consensus.bootstrap import backups
from raftcoord.consensus.bootstrap.backups import Backup
from raftcoord.consensus.environment import RealEnvironment
from raftcoord.errors import ConfigInvalid, DataMissing, NotFound, RaftcoordError, UpgradeUnfinished
from raftcoord.machine.machine import Machine
from raftcoord.machine.store.snapshot import revision_of
from raftcoord.machine.successor import RULES, Successor
from raftcoord.server.config.config import Config, development, load
from raftcoord.server.config.sources import PREFIX
from raftcoord.server.process import node_settings
from raftcoord.shared import system
from raftcoord.shared.cluster_name import VARIABLE, ClusterName

CONNECT_TIMEOUT: Final = 3.0
BACKUP: Final = "application/octet-stream"
READ_TIMEOUT: Final = 60.0
"""Seconds to wait for data: a node serializes its state before it sends the first byte."""
# A string, because `Path` would turn the file ./- into -.
_FILE = click.argument("file", type=click.Path(dir_okay=False, readable=False, allow_dash=True))


class _Downloaded(NamedTuple):
    """A verified backup, and the URL of the node that has sent it."""

    backup: Backup
    revision: int
    url: str


@click.group()
def snapshot() -> None:
    """Save a backup, or create a new cluster from one."""


@snapshot.command()
@_FILE
@click.option(
    "--prune",
    "max_age",
    type=duration(),
    metavar="DURATION",
    help=f"First delete the backups *{pruning.SUFFIX} of this cluster and its ancestors in FILE's"
    " folder that are older than this, such as 7d, then the oldest until the backup fits. The"
    f" {pruning.KEPT} newest valid ones always stay.",
)
@NODES
@tls_options
@AS_JSON
def save(file: str, max_age: float | None, nodes: str, ca: str | None, as_json: bool) -> None:
    """Save a backup to FILE.

    The backup contains all previously acknowledged writes; any node can provide it. FILE is
    replaced atomically after the backup has been verified. The cluster then records the time. If
    FILE is a link to a file in the same folder, the link is replaced, because that file may be an
    earlier backup. Other links are followed. If FILE is a backup of another cluster, even one of
    the same name, it is first renamed to FILE.kept-1, or the next free number.

    FILE may also be a pipe, a device, or - for stdout. The backup is then verified in $TMPDIR
    first. The cluster records it only if it goes to a file, as with `- > FILE`: the reader of a
    pipe may still fail to store it.
    """
    require_posix()
    is_stored = True
    used_outputs: set[int] = set()
    try:
        if max_age is not None:
            _require_prunable(file)
        if files.is_stream(file):
            # Opened first, so that the reader of a named pipe also ends if the download fails.
            with files.open_stream(file, writes=True) as stream:
                used_outputs = files.outputs_into(stream)
                saved, is_stored = _save_to_stream(stream, parse_addresses(nodes), ca)
        else:
            sibling = files.linked_sibling(file)
            # Only a link is resolved: an absolute path needs permission for all parent folders.
            is_followed = os.path.islink(file) and sibling is None
            target = Path(file).resolve() if is_followed else Path(file)
            saved = _save_to_file(target, parse_addresses(nodes), ca, max_age)
            if sibling is not None:
                warn(f"the backup has replaced the link {file}, and not its target {sibling}")
    except RaftcoordError as error:
        fail(error)
    except OSError as error:  # also a closed pipe, which other commands take for success
        fail(ConfigInvalid(f"{file} cannot be written: {error.strerror}", field="file"))
    with files.printing_without(used_outputs):
        if is_stored:
            _record(saved.url, ca, saved.backup.meta.cluster)
        else:
            warn(
                "the cluster does not record a backup until it is in a file of its own; once it is,"
                " send POST /v1/snapshot/saved"
            )
        _show(file, saved.backup, saved.revision, {}, as_json)


def _require_prunable(file: str) -> None:
    """Raise UsageError unless a later --prune would delete the backup that is saved to `file`."""
    path = Path(file)
    if files.is_stream(file):
        raise click.UsageError(f"--prune needs a file, but {file} is a stream")
    if path.resolve().parent != path.parent.resolve():
        raise click.UsageError(f"--prune would never delete {path.resolve()}: give that path")
    if path.suffix != pruning.SUFFIX:
        raise click.UsageError(
            f"--prune would never delete {file}: end its name with {pruning.SUFFIX}"
        )


def _save_to_file(
    file: Path, urls: tuple[str, ...], ca: str | None, max_age: float | None
) -> _Downloaded:
    temporary = file.with_name(f"{file.name}.{os.getpid()}.part")
    try:
        saved = _from_any(urls, ca, temporary, max_age)
        replacing.replace(file, temporary)
        system.sync_folder(file.parent)
    finally:
        temporary.unlink(missing_ok=True)
    return saved


def _save_to_stream(
    stream: BinaryIO, urls: tuple[str, ...], ca: str | None
) -> tuple[_Downloaded, bool]:
    """Write a backup into a stream. Return it, and whether it is stored durably."""
    with ExitStack() as opened:
        try:
            # The folder is deleted before the copy, so that a killed copy leaves no data behind.
            with tempfile.TemporaryDirectory() as folder:
                temporary = Path(folder, "backup")
                saved = _from_any(urls, ca, temporary, max_age=None)
                backup = opened.enter_context(temporary.open("rb"))
        except OSError as error:
            text = f"the backup cannot be verified in $TMPDIR: {error.strerror}; set another folder"
            raise ConfigInvalid(text, field="file") from error
        return saved, files.deliver(backup, stream)


def _record(url: str, ca: str | None, cluster: str) -> None:
    """Tell the cluster that its backup is stored. The backup is valid even if this fails."""
    try:
        with Client(url, ca=ca, cluster=cluster) as client:
            request(client, "POST", "/v1/snapshot/saved", key=True)
    except (NotFound, UpgradeUnfinished):
        pass  # below feature level 4, the cluster keeps no record
    except RaftcoordError as error:
        warn(f"the backup is saved, but the cluster may not have recorded that: {error.detail}")


@snapshot.command("show")
@_FILE
@AS_JSON
def show_(file: str, as_json: bool) -> None:
    """Verify the backup in FILE and summarize its contents.

    FILE may be a pipe, or - for stdin; it is then copied to $TMPDIR.
    """
    require_posix()
    machine = Machine()
    try:
        found = read_backup(file, machine.restore)
    except RaftcoordError as error:
        fail(error)
    contents = {**_counts(machine), "ancestors": ancestors(machine)}
    _show(file, found, machine.revision, contents, as_json)


def describe_contents(machine: Machine) -> str:
    """Return how many records of each kind a state has."""
    return ", ".join(f"{kind} {count}" for kind, count in _counts(machine).items())


def _counts(machine: Machine) -> dict[str, int]:
    return {
        "locks": len(machine.locks.table),
        "sessions": len(machine.sessions.table),
        "rings": len(machine.rings.table),
        "transactions": sum(machine.transactions.count().values()),
        "elections": len(machine.elections.table),
        "slots": len(machine.once.table),
        "identities": len(machine.access.identities),
        "keys": len(machine.key_store.table),
    }


@snapshot.command()
@_FILE
@click.option("--config", metavar="FILE", help="The member's configuration, as for `serve`.")
@click.option("--dev", metavar="FOLDER", help="Create the data for `serve --dev --data FOLDER`.")
@PLAINTEXT
@SINCE
def restore(file: str, config: str | None, dev: str | None, since: tuple[str, ...]) -> None:
    """Create a member's initial data from the backup in FILE.

    Run this once for every member of the new cluster, each with its own configuration, then start
    the members as usual. The new cluster ends all grants and sessions, and keeps each lock that
    was held closed for one lease. Its tokens, versions, ids and revisions are far above any that
    the old cluster issued. Its first leader also raises tokens and versions by its wall clock,
    above those of earlier restores; see also --after.

    FILE may be a pipe, or - for stdin; it is then copied to $TMPDIR.
    """
    require_posix()
    try:
        settings = _settings(config, dev)
        refuse_as_root(settings.data)
        successor = Successor()
        found = read_backup(file, successor.restore)
        former, revision = found.meta.cluster, successor.revision
        if former == settings.cluster and len(settings.members) > 1:
            raise ConfigInvalid(
                f"the backup is from {former}, which may still have running members: give the new"
                f" cluster another cluster.name, which {VARIABLE} overrides if it is set",
                field="cluster.name",
            )
        require_new_name(settings.cluster, since)
        lines = [
            *hazards(successor, former, since, settings),
            *snapshot_hazards(Path(file).resolve(), successor),
        ]
        counts = describe_contents(successor)
        first = successor.found_after((former, *since))
        backups.make_data(
            RealEnvironment(),
            node_settings(settings, "normal"),
            first.chunks,
            index=first.applied,
            clock=first.clock,
            birth=_birth(settings, found, since),
        )
    except RaftcoordError as error:
        fail(error)
    except OSError as error:
        fail(ConfigInvalid(f"the data cannot be written: {error}", field="node.data"))
    click.echo(f"{settings.data} begins with {former} as of revision {revision}")
    # The format does not tell a backup from a node's snapshot, which can be almost empty.
    click.echo(f"The file holds: {counts}.")
    click.echo(
        "All writes after that revision are lost. If records are missing, keep the old data."
    )
    click.echo(CLOSED_LOCKS)
    click.echo(LOST_TRANSACTIONS)
    for line in lines:
        echo(line)


def read_backup(file: str, take: Callable[[Iterable[bytes]], object]) -> Backup:
    """Verify a backup like `backups.read`. The file may be a pipe, or - for stdin."""
    path = file
    try:
        with files.seekable(file) as path:
            return backups.read(path, take)
    except RaftcoordError as error:
        error.detail = error.detail.replace(path, file)  # the operator does not know the copy
        raise
    except OSError as error:
        text = f"{file} cannot be read: {error.strerror}"
        raise DataMissing(text, file=file) from error


def _settings(config: str | None, dev: str | None) -> Config:
    if config is not None and dev is not None:
        raise ConfigInvalid("--config and --dev are mutually exclusive", field="dev")
    if dev is not None:
        return development(dev, 8080, os.urandom(32))
    return load(config or os.environ.get(f"{PREFIX}CONFIG"), os.environ, OFFLINE)


def _birth(settings: Config, found: Backup, since: Sequence[str]) -> int:
    """Return an identifier that every member of the new cluster derives identically.

    Members that have converted the backup by other `RULES` get another, and refuse each other.
    """
    parts = (settings.cluster, found.size, found.crc, RULES, *since)
    whole = "\0".join(map(str, parts)).encode()
    return int.from_bytes(blake2b(whole, digest_size=6).digest()) or 1


def _show(
    file: str, found: Backup, revision: int, contents: Mapping[str, object], as_json: bool
) -> None:
    record = {
        "file": str(Path(file)),
        "cluster": found.meta.cluster,
        "revision": revision,
        "bytes": found.size,
        **contents,
    }
    show(record, as_json, {field: getter(field) for field in record})


def _from_any(
    urls: tuple[str, ...], ca: str | None, file: Path, max_age: float | None
) -> _Downloaded:
    """Download the first complete backup that a node sends into `file`.

    Args:
        max_age: as for `pruning.prune`; None deletes nothing.

    Raises:
        RaftcoordError: no node sent a valid backup.
        OSError: the file cannot be written.
    """
    revisions: list[int] = []
    errors: list[RaftcoordError] = []
    tls, expected = create_tls_context(ca, urls), ClusterName.of(None)
    for url in urls:
        file.unlink(missing_ok=True)  # free the space of a failed download before pruning
        try:
            asyncio.run(_download(url, tls, expected, file, max_age))
            found = backups.read(str(file), lambda chunks: revisions.append(revision_of(chunks)))
            require_cluster(expected, url, {"cluster": found.meta.cluster})
            return _Downloaded(found, revisions[-1], url)
        except RaftcoordError as error:
            errors.append(error)
        except (aiohttp.ClientError, TimeoutError, ValueError, NotFromNode) as error:
            errors.append(Unavailable(f"{url} sent no backup: {str(error) or 'no answer in time'}"))
    raise most_informative(errors)


async def _download(
    url: str, tls: ssl.SSLContext | None, expected: ClusterName, file: Path, max_age: float | None
) -> None:
    timeout = aiohttp.ClientTimeout(
        total=None, sock_connect=CONNECT_TIMEOUT, sock_read=READ_TIMEOUT
    )
    headers = Credential.of(None).headers()
    async with aiohttp.ClientSession(timeout=timeout, headers=headers) as http:
        get = partial(http.get, ssl=tls or True)
        if expected.required is not None:
            async with get(f"{url}/v1/status") as answer:
                status = parse_node_response(answer.status, answer.headers, await answer.read())
            if status is not None and "cluster" in status.value:
                require_cluster(expected, url, status.value)
        async with get(f"{url}/v1/snapshot", headers=expected.headers()) as answer:
            await _store(answer, file, max_age)


async def _store(answer: aiohttp.ClientResponse, file: Path, max_age: float | None) -> None:
    if answer.content_type != BACKUP:
        message = parse_node_response(answer.status, answer.headers, await answer.read())
        if message is None:
            raise not_from_node(answer.status, answer.headers)
        raise error_of(message)
    start = b""
    if max_age is not None:
        # The start stays in memory, because the volume may have no space before the pruning.
        try:
            start = await answer.content.readexactly(START_BYTES)
        except asyncio.IncompleteReadError as short:
            start = short.partial
        source, size = Source.parse(start, str(answer.url)), answer.content_length or 0
        await asyncio.to_thread(pruning.prune, file.parent, max_age, size, source)
    with _private(file) as out:
        out.write(start)
        async for data in answer.content.iter_chunked(1 << 20):
            out.write(data)
        out.flush()
        system.sync(out.fileno())


def _private(file: Path) -> BinaryIO:
    """Create a file that only its owner can read, like the nodes' data files."""
    return open(file, "wb", opener=lambda path, flags: os.open(path, flags, 0o600))
