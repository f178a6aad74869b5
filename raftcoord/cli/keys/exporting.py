"""The work of `raftcoord key export`: read the keys at one version, and store the file."""

import os
import tempfile
from collections.abc import Iterable
from decimal import Decimal
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, Final

from msgspec.json import Decoder, encode

from raftcoord.cli.keys.records import Record, named
from raftcoord.cli.shared.common import warn
from raftcoord.cli.shared.prefixes import suggesting
from raftcoord.client import Client, KeyEntry
from raftcoord.client.extensions import each_response
from raftcoord.client.keys.values import MAX_TTL, MIN_TTL, entry_of, parse_key
from raftcoord.errors import Malformed
from raftcoord.shared import system

_with_decimals: Final = Decoder(float_hook=Decimal).decode


def collect(client: Client, prefix: str) -> tuple[list[Record], int]:
    """Return the keys with a prefix and the version of the store. Warn of what an import loses."""
    with suggesting(client, "key export", {"keys": ""}):
        pages = _read_pages(client, prefix)
    if any(page.get("omits_names") for page in pages):
        warn("omitting the keys whose names are not UTF-8, which only etcd's protocol can copy")
    records, respelled = [], []
    for fields in chain.from_iterable(page["keys"] for page in pages):
        entry = entry_of(fields)
        value = entry.value
        if "text" in fields and _changes_a_number(fields["text"], value):
            value = fields["text"].encode()
            respelled.append(entry.key)
        records.append(Record(entry.key, value, _ttl(entry), ephemeral=entry.session is not None))
    if respelled:
        warn(f"exporting {named(respelled)} as bytes, because JSON values would change a number")
    if invalid := [record.key for record in records if not _is_valid_name(record.key)]:
        warn(f"`key import` will reject {named(invalid)}: only etcd's protocol allows such names")
    return records, pages[0]["version"]


def _read_pages(client: Client, prefix: str) -> list[dict[str, Any]]:
    """Return the pages of a list, all at the version of the first."""
    read = partial(each_response, client, "keys", prefix=prefix, text="true")
    first = next(read())
    if first["next"] is None:
        return [first]
    return [first, *read(version=str(first["version"]), after=first["next"])]


def _changes_a_number(stored: str, value: Any) -> bool:
    """Return whether a value has lost something of the JSON that an etcd client has stored.

    A float has fewer digits than a decimal can. A bare number may also be the version 1.10.
    """
    encoded = encode(value).decode()
    if encoded == stored:
        return False
    return type(value) is float or _with_decimals(encoded) != _with_decimals(stored)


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
