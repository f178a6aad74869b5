"""The work of `raftcoord key export`: read the keys at one version, and store the file."""

import os
import tempfile
from collections.abc import Iterable
from pathlib import Path

from raftcoord.cli.keys.lookups import respelled
from raftcoord.cli.keys.records import Record, named
from raftcoord.cli.shared.common import warn
from raftcoord.cli.shared.prefixes import suggesting
from raftcoord.client import Client, KeyEntry
from raftcoord.client.keys.values import MAX_TTL, MIN_TTL, parse_key
from raftcoord.errors import Malformed
from raftcoord.shared import system


def collect(client: Client, prefix: str) -> tuple[list[Record], int]:
    """Return the keys with a prefix and the version of the store. Warn of what an import loses."""
    with suggesting(client, "key export", {"keys": ""}):
        entries = client.keys.list(prefix)
    texts = respelled(client, entries, entries.version)
    if texts:
        warn(f"exporting {named(list(texts))} as bytes, to keep the spelling of a number like 1.10")
    if invalid := [entry.key for entry in entries if not _is_valid_name(entry.key)]:
        warn(f"`key import` will reject {named(invalid)}: only etcd's protocol allows such names")
    records = [
        Record(
            key=entry.key,
            value=texts.get(entry.key, entry.value),
            ttl=_ttl(entry),
            ephemeral=entry.session is not None,
        )
        for entry in entries
    ]
    return records, entries.version


def _is_valid_name(key: str) -> bool:
    try:
        parse_key(key)
    except Malformed:
        return False
    return True


def _ttl(entry: KeyEntry) -> float | None:
    """Return a ttl that a put accepts. A key stays visible for a moment with 0 seconds left."""
    return None if entry.expires_in is None else min(max(entry.expires_in, MIN_TTL), MAX_TTL)


def replace_file(name: str, content: Iterable[bytes]) -> None:
    """Replace a file, or a link's target, atomically and durably. Raises OSError.

    Values may be secrets, so the new file has the mode of `mkstemp`: only its owner can read it.
    """
    file = Path(name).resolve()
    descriptor, temporary = tempfile.mkstemp(
        suffix=".part", prefix=f"{file.name}.", dir=file.parent
    )
    try:
        with open(descriptor, "wb") as stream:
            stream.writelines(content)
            stream.flush()
            system.sync(descriptor)
        os.replace(temporary, file)
    finally:
        Path(temporary).unlink(missing_ok=True)
    system.sync_folder(file.parent)
