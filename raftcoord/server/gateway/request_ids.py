"""Client-supplied request ids and trace contexts.

They travel to the leader as a "mark": the request id, optionally followed by a space and a W3C
traceparent.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from raftcoord.consensus.messages import MAX_MARK
from raftcoord.errors import redacted

HEADER: Final = "X-Request-Id"
TRACE: Final = "traceparent"
TRACE_STATE: Final = "tracestate"
MAX_TRACE_STATE: Final = 512
"""Characters of a `tracestate` that is passed on (W3C Trace Context, "tracestate Limits")."""
_NAME = re.compile(r"[\w.:/+=@#~-]{1,128}", re.ASCII)
_TRACE = re.compile(
    r"(?!ff)[0-9a-f]{2}-(?!0{32})([0-9a-f]{32})-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}.*"
)


def joined_marks(marks: list[str]) -> str:
    """Combine the marks of a batch into one; `split_marks` reads the result.

    Args:
        marks: one per command; "" if the client supplied no id.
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
    """Yield each traceparent in a mark, with the offset of its command in the entry."""
    for line in text.splitlines():
        _, trace, number = (*line.split(" "), "", "0")[:3]
        if trace:
            yield trace, int(number or 0)


def given_id(headers: Mapping[str, str]) -> str:
    """Return the client's request id or trace id; "" if there is none that is safe to log."""
    name = headers.get(HEADER)
    if name is not None and _NAME.fullmatch(name):
        return redacted(name)
    return found[1] if TRACE in headers and (found := _TRACE.fullmatch(headers[TRACE])) else ""


def trace_context(parent: str, states: Iterable[str]) -> dict[str, str]:
    """Return the valid headers of the client's trace context, to be passed on."""
    state = ",".join(states)
    if not (_TRACE.fullmatch(parent) and parent.isascii() and parent.isprintable()):
        return {}
    has_state = 0 < len(state) <= MAX_TRACE_STATE and state.isascii() and state.isprintable()
    return {TRACE: parent, TRACE_STATE: state} if has_state else {TRACE: parent}
