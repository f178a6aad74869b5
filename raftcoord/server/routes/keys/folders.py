"""Lists of keys by folder, like S3's lists with a delimiter.

A folder is not stored: it is the start of a key, up to the first delimiter after the list's prefix.
The list reads a few keys, and then seeks past the folder of the last one. Its cost therefore does
not depend on the number of keys in a folder.
"""

from bisect import bisect_left
from typing import Final, NamedTuple

from raftcoord.commands import Span
from raftcoord.machine import Machine
from raftcoord.machine.keys.reads import ROWS_PER_YIELD, read_span
from raftcoord.machine.keys.records import Packed
from raftcoord.server.routes.keys.values import as_text
from raftcoord.shared.incremental import Incremental

KEYS_PER_SEEK: Final = 32

Row = tuple[str, Packed | None]
"""A key with its entry, or a folder with None."""


class Folder(NamedTuple):
    """The keys and folders directly below a prefix."""

    prefix: str
    delimiter: str

    def subfolder(self, key: str) -> str | None:
        """Return the folder in this one that contains a key, or None."""
        at = key.find(self.delimiter, len(self.prefix)) if key.startswith(self.prefix) else -1
        return None if at < 0 else key[: at + len(self.delimiter)]

    def start_after(self, name: str) -> bytes:
        """Return the least key that follows a key, or the whole subfolder that contains it."""
        folder = self.subfolder(name)
        return name.encode() + b"\0" if folder is None else Span.of_prefix(folder.encode()).end

    def rows(
        self, machine: Machine, after: str | None, position: int, count: int
    ) -> Incremental[tuple[list[Row], bool]]:
        """Return up to `count` rows at a position of the history, and whether more may follow."""
        span = Span.of_prefix(self.prefix.encode())
        start = span.start if after is None else max(span.start, self.start_after(after))
        rows: list[Row] = []
        enough = KEYS_PER_SEEK
        while start < span.end:
            found = yield from read_span(machine, Span(start, span.end), position, enough)
            before = len(rows)
            while (at := bisect_left(found.keys, start)) < len(found.keys):
                key = found.keys[at]
                if (text := as_text(key)) is None:
                    start = key + b"\0"  # a key that is not text has no name in this list
                else:
                    if len(rows) == count:  # only a further row shows that there is a next page
                        return rows, True
                    folder = self.subfolder(text)
                    rows.append((text, found.rows[key]) if folder is None else (folder, None))
                    start = self.start_after(text)  # skips the other keys of a subfolder
                if at % ROWS_PER_YIELD == 0:
                    yield
            # The last subfolder may reach beyond the keys that were read.
            start = span.end if found.rest is None else max(start, found.rest.start)
            # A seek finds no row if its keys are newer than the position, or not text. Many more
            # such keys may follow, so the next reads more.
            enough = KEYS_PER_SEEK if len(rows) > before else 4 * enough
            yield
        return rows, False
