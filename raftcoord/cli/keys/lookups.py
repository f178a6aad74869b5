"""Reads of many keys with their stored JSON, in few requests."""

from bisect import bisect_right
from collections.abc import Collection, Iterator
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from typing import Any, Final

from msgspec.json import Decoder, encode

from raftcoord.client import Client, KeyEntry
from raftcoord.client.extensions import each_response
from raftcoord.client.keys.values import entry_of
from raftcoord.errors import Malformed, StateError

_with_decimals: Final = Decoder(float_hook=Decimal).decode


def read_page(client: Client, **query: str) -> dict[str, Any]:
    """Return a page of the API's list of keys. Each key with a JSON value has its stored `text`."""
    try:
        return next(each_response(client, "keys", text="true", **query))
    except Malformed as error:
        if error.fields.get("field") != "text":
            raise
        raise StateError("this command needs nodes of 0.9.0 or later; upgrade them") from error


def exact_entry(fields: dict[str, Any]) -> KeyEntry:
    """Return a page's entry, with its stored bytes if a JSON value would change a number.

    An etcd client can store more digits than a float has, or a bare number like the version 1.10.
    """
    entry = entry_of(fields)
    stored = fields.get("text")
    if stored is None or stored == (encoded := encode(entry.value).decode()):
        return entry
    with suppress(InvalidOperation):  # an exponent is too large even for a Decimal
        if type(entry.value) is not float and _with_decimals(encoded) == _with_decimals(stored):
            return entry
    return entry._replace(value=stored.encode())


def find(client: Client, names: Collection[str]) -> Iterator[dict[str, Any]]:
    """Yield the API's entries of those keys that exist. The caller must have one rule for all.

    A request for each key is slow for many names, and a whole list is slow for a few names in a
    large cluster. So each page of the list starts shortly before the next name.
    """
    if not names:
        return
    wanted = set(names)
    ordered = sorted(wanted)  # code points sort like the cluster's UTF-8
    prefix = _common_prefix(ordered[0], ordered[-1])
    cursor = ""
    while (position := bisect_right(ordered, cursor)) < len(ordered):
        # `after` excludes the key itself, and every start of a name sorts before that name.
        after = max(cursor, ordered[position][:-1])
        page = read_page(client, prefix=prefix, after=after)
        yield from (fields for fields in page["keys"] if fields["key"] in wanted)
        if page["next"] is None:
            return
        cursor = page["next"]


def _common_prefix(first: str, last: str) -> str:
    """Return the longest start of both names. Python 3.15 deprecates `os.path.commonprefix`."""
    while not last.startswith(first):
        first = first[:-1]
    return first
