"""Reads of many keys by name, with few requests."""

from bisect import bisect_right
from collections.abc import Collection, Iterator, Sequence
from os.path import commonprefix
from typing import Any, Final

from msgspec.json import encode

from raftcoord.client import Client, KeyEntry
from raftcoord.client.extensions import each_response

_LONGEST_PREVIEW: Final = "1024"


def find(client: Client, names: Collection[str], **query: str | None) -> Iterator[dict[str, Any]]:
    """Yield the API's entries of those keys that exist. The caller must have one rule for all.

    A request for each key is slow for many names, and a whole list is slow for a few names in a
    large cluster. So each page of the list starts shortly before the next name.

    Args:
        query: further parameters of the list.
    """
    wanted = set(names)
    ordered = sorted(wanted)  # code points sort like the cluster's UTF-8
    prefix = commonprefix(ordered)  # noqa: RUF071 (keys are not paths)
    cursor = ""
    while (position := bisect_right(ordered, cursor)) < len(ordered):
        # `after` excludes the key itself, and every start of a name sorts before that name.
        after = max(cursor, ordered[position][:-1])
        page = next(each_response(client, "keys", prefix=prefix, after=after, **query))
        yield from (fields for fields in page["keys"] if fields["key"] in wanted)
        if page["next"] is None:
            return
        cursor = page["next"]


def respelled(client: Client, entries: Sequence[KeyEntry], version: int = 0) -> dict[str, bytes]:
    """Return the stored bytes of each key whose value the API shows as a differently spelled float.

    An etcd client's text counts as JSON if it parses, which turns the version 1.10 into 1.1.

    Args:
        version: of the store, from which the entries are; 0 for the current one.
    """
    floats = {entry.key: encode(entry.value) for entry in entries if type(entry.value) is float}
    at = str(version) if version else None
    found = {}
    for fields in find(client, floats, preview=_LONGEST_PREVIEW, version=at):
        stored = fields.get("preview", "").encode()
        if len(stored) == fields["size"] and stored != floats[fields["key"]]:
            found[fields["key"]] = stored
    return found
