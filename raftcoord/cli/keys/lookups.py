"""Reads of many keys by name, with few requests."""

from bisect import bisect_right
from collections.abc import Collection, Iterator
from os.path import commonprefix
from typing import Any

from raftcoord.client import Client
from raftcoord.client.extensions import each_response


def find(client: Client, names: Collection[str]) -> Iterator[dict[str, Any]]:
    """Yield the API's entries of those keys that exist. The caller must have one rule for all.

    A request for each key is slow for many names, and a whole list is slow for a few names in a
    large cluster. So each page of the list starts shortly before the next name.
    """
    wanted = set(names)
    ordered = sorted(wanted)  # code points sort like the cluster's UTF-8
    prefix = commonprefix(ordered)  # noqa: RUF071 (keys are not paths)
    cursor = ""
    while (position := bisect_right(ordered, cursor)) < len(ordered):
        # `after` excludes the key itself, and every start of a name sorts before that name.
        after = max(cursor, ordered[position][:-1])
        page = next(each_response(client, "keys", prefix=prefix, after=after, text="true"))
        yield from (fields for fields in page["keys"] if fields["key"] in wanted)
        if page["next"] is None:
            return
        cursor = page["next"]
