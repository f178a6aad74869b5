"""The work of `raftcoord key export`: read the keys at one version, and store the file."""

import os
import tempfile
from collections.abc import Iterable
from itertools import chain
from pathlib import Path
from typing import Any

from raftcoord.cli.keys.lookups import exact_entry, read_page
from raftcoord.cli.keys.records import Record, named
from raftcoord.cli.shared.common import warn
from raftcoord.cli.shared.prefixes import suggesting
from raftcoord.client import Client, KeyEntry
from raftcoord.client.keys.values import MAX_TTL, MIN_TTL, parse_key
from raftcoord.errors import Malformed, StateError
from raftcoord.shared import system


def collect(client: Client, prefix: str, *, skip_non_utf8: bool) -> tuple[list[Record], int]:
    """Return the keys with a prefix and the version of the store. Warn of what an import loses.

    Raises:
        StateError: a name is not UTF-8, and `skip_non_utf8` is false. Nodes do not list such keys.
    """
    with suggesting(client, "key export", {"keys": ""}):
        pages = _read_pages(client, prefix)
    if any(page.get("omits_names") for page in pages):
        omitted = "keys whose names are not UTF-8, which only etcd's protocol can copy"
        if not skip_non_utf8:
            raise StateError(
                f"the export would lack {omitted}; pass --skip-non-utf8 to export the others."
                " Nothing was written"
            )
        warn(f"skipping the {omitted}")
    records, respelled = [], []
    for fields in chain.from_iterable(page["keys"] for page in pages):
        entry = exact_entry(fields)
        if "text" in fields and isinstance(entry.value, bytes):
            respelled.append(entry.key)
        is_ephemeral = entry.session is not None
        records.append(Record(entry.key, entry.value, _ttl(entry), ephemeral=is_ephemeral))
    if respelled:
        warn(f"exporting {named(respelled)} as bytes, because JSON values would change a number")
    if invalid := [record.key for record in records if not _is_valid_name(record.key)]:
        warn(f"`key import` will reject {named(invalid)}: only etcd's protocol allows such names")
    return records, pages[0]["version"]


def _read_pages(client: Client, prefix: str) -> list[dict[str, Any]]:
    """Return the pages of a list, all at the version of the first."""
    pages = [read_page(client, prefix=prefix)]
    while (after := pages[-1]["next"]) is not None:
        pages.append(
            read_page(client, prefix=prefix, after=after, version=str(pages[0]["version"]))
        )
    return pages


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
