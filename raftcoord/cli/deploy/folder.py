"""A cluster's folder on the workstation.

    ca.pem, ca.key, admin.credential, operator.sh, clients.env
    hosts/ID/install.sh, raftcoord.service, and restore.sh if the cluster begins with a backup
    hosts/ID/etc/node.toml, secret, ca.pem, ID.pem, ID.key

The hosts' folders are the only record of the members, so deleting one removes its member from later
commands. A folder gets its name only when it is complete.

A certificate and its key must change together, but a rename replaces only one file. `replacing`
therefore first completes the subfolder `.pending`, and then moves its files into place. After a
crash, the next command that reads the folder moves the rest.
"""

import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from raftcoord.cli.deploy.addresses import refusal
from raftcoord.server.config.config import Config, load
from raftcoord.shared import system
from raftcoord.shared.system import sync_folder

Files = dict[str, bytes]
"""The content of each file, by its path in a folder."""

_PENDING = ".pending"


def read_hosts(folder: Path) -> dict[str, Config]:
    """Return each host's configuration, by id. Raises Malformed or ConfigInvalid."""
    _move_pending(folder)
    hosts = folder / "hosts"
    found = sorted(hosts.glob("*/etc/node.toml"))
    configs = {file.parts[-3]: load(str(file), {}) for file in found}
    if not configs:
        raise refusal(f"{folder} is not a folder from `raftcoord deploy init`: it has no hosts")
    first = next(iter(configs.values()))
    for node, config in configs.items():
        if config.id != node:
            raise refusal(f"{hosts / node} has the configuration of {config.id}: move it away")
        if (config.cluster, config.peers.secret) != (first.cluster, first.peers.secret):
            raise refusal(
                f"{hosts / first.id} and {hosts / node} differ in the cluster's name or secret:"
                " correct the outdated one"
            )
    return configs


def read_files(folder: Path) -> Files:
    """Return the files in a folder, without those of its subfolders."""
    return {file.name: file.read_bytes() for file in sorted(folder.iterdir()) if file.is_file()}


def key_pairs(folder: Path) -> list[Path]:
    """Return the certificates in a folder that have their key beside them."""
    certificates = sorted(filter(Path.is_file, folder.glob("*.pem")))
    return [file for file in certificates if file.with_suffix(".key").exists()]


def within(prefix: str, files: Mapping[str, bytes]) -> Files:
    """Return the files as those of a subfolder."""
    return {f"{prefix}/{name}": content for name, content in files.items()}


def require_absent(folder: Path) -> None:
    """Raise Malformed if the path exists."""
    if os.path.lexists(folder):
        raise refusal(f"{folder} already exists, and is never overwritten")


@contextmanager
def creating(folder: Path, files: Mapping[str, bytes], beside: Path) -> Iterator[Path]:
    """Write a new folder that only this user can read. Yield its draft, for a last check.

    Args:
        beside: the folder for the draft, on the same file system.
    """
    draft = Path(tempfile.mkdtemp(prefix=".draft-", dir=beside))
    try:
        for name, content in files.items():
            _write(draft / name, content)
        yield draft
        require_absent(folder)
        for subfolder, _, _ in os.walk(draft):
            sync_folder(Path(subfolder))
        draft.rename(folder)
        sync_folder(folder.parent)
    finally:
        shutil.rmtree(draft, ignore_errors=True)


@contextmanager
def replacing(folder: Path, files: Mapping[str, bytes]) -> Iterator[Path]:
    """Replace all these files of a cluster's folder, or none. Yield their draft, for a check."""
    with creating(folder / _PENDING, files, folder) as draft:
        yield draft
    _move_pending(folder)


def _move_pending(folder: Path) -> None:
    pending = folder / _PENDING
    if not pending.is_dir():
        return
    for file in sorted(filter(Path.is_file, pending.rglob("*"))):
        target = folder / file.relative_to(pending)
        if target.parent.is_dir():  # the operator may have removed the member since a crash
            file.replace(target)
            sync_folder(target.parent)
    shutil.rmtree(pending)


def _write(file: Path, content: bytes) -> None:
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    mode = 0o644 if file.name == "ca.pem" else 0o700 if file.suffix == ".sh" else 0o600
    with open(file, "xb", opener=lambda path, flags: os.open(path, flags, mode)) as out:
        out.write(content)
        out.flush()
        system.sync(out.fileno())
