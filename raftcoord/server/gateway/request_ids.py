"""What callers call their requests."""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from raftcoord.consensus.messages import MAX_MARK

HEADER: Final = "X-Request-Id"
TRACE: Final = "traceparent"
_NAME = re.compile(r"[\w.:/+=@#~-]{1,128}", re.ASCII)
_TRACE = re.compile(
    r"(?!ff)[0-9a-f]{2}-(?!0{32})([0-9a-f]{32})-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}.*"
)


def joined_marks(marks: list[str]) -> str:
    """Return what goes to the leader with a batch: see `split_marks`.

    Args:
        marks: one for each command, empty where its request has no name. A mark is a name, or a
            name and a trace with a space between them.
    """
    if len(marks) == 1 or not any(marks):
        return marks[0]
    text = ""
    for number, mark in enumerate(marks):
        if mark:
            name, _, trace = mark.partition(" ")
            line = f"{name} {trace} {number}\n"
            if len(text) + len(line) > MAX_MARK:
                break
            text += line
    return text


def split_marks(text: str) -> Iterator[tuple[str, int]]:
    """Return the traces in a mark, each with the place of its command in the entry."""
    for line in text.splitlines():
        _, trace, number = (*line.split(" "), "", "0")[:3]
        if trace:
            yield trace, int(number or 0)


def given_id(headers: Mapping[str, str]) -> str:
    """What a caller calls its request; empty where it does not, or not in a way that can stand in a
    log."""
    name = headers.get(HEADER)
    if name is not None and _NAME.fullmatch(name):
        return name
    trace = headers.get(TRACE)
    found = None if trace is None else _TRACE.fullmatch(trace)
    return "" if found is None else found[1]
