"""The history of a run: every invocation, result and fault, with timestamps.

A history is a file of JSON lines in time order:

| line | meaning |
|---|---|
| `history` | header: format version, seed and run parameters |
| `invoke` | a client started a request |
| `result` | the client received a response or gave up |
| `fault` | the nemesis injected a fault or observed a recovery |

Times are integer nanoseconds of CLOCK_MONOTONIC, which all processes of a machine share.

A request has one of four outcomes:

- `ok`: it was executed, and the response holds the result.
- `refused`: it was rejected and definitely not executed.
- `unknown`: it may have taken effect, may do so later, or never. This also applies to an invocation
  without a result.
- `never-sent`: the client could not connect.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, TypeVar

import msgspec
from msgspec import Struct

FORMAT = 1
FOREVER = (1 << 63) - 1
SECOND = 1_000_000_000

UNREADABLE = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
"""Errors from decoding a line; RecursionError means that it is nested too deeply."""

_T = TypeVar("_T")

Outcome = Literal["ok", "refused", "unknown", "never-sent"]
OUTCOMES: tuple[Outcome, ...] = ("ok", "refused", "unknown", "never-sent")


class Unreadable(Exception):
    """Raised for an invalid history or schedule, with the line and the reason."""

    def __init__(self, file: str, line: int, reason: str) -> None:
        super().__init__(f"{file}, line {line}: {reason}")
        self.line = line
        self.reason = reason


class _Line(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, tag_field="line"):
    pass


class Header(_Line, frozen=True, tag="history"):
    """The first line, with the node ids and the run's parameters."""

    version: int
    nodes: tuple[str, ...] = ()
    run: dict[str, Any] = {}


class Invoke(_Line, frozen=True, tag="invoke"):
    """Start of a request. `id` pairs it with its result."""

    at: int
    id: str
    client: str
    node: str
    kind: str
    arguments: dict[str, Any]


class Result(_Line, frozen=True, tag="result"):
    """Outcome of a request.

    Args:
        status: HTTP status; None without a response.
        slug: error slug, if the response is an error.
        revision: revision in the response header.
        answer: response body.
        why: reason for the missing response.
    """

    at: int
    id: str
    outcome: Outcome
    status: int | None = None
    slug: str | None = None
    revision: int | None = None
    answer: dict[str, Any] = {}
    why: str | None = None


class Fault(_Line, frozen=True, tag="fault"):
    """A nemesis event.

    Args:
        what: event type, such as kill, start, ready, recovered or no-recovery.
        role: role of the nodes (leader, follower, all), or the fault's name.
        seconds: for `recovered`, the time from the fault until a later write was accepted.
    """

    at: int
    what: str
    round: int
    nodes: tuple[str, ...] = ()
    role: str = ""
    seconds: float | None = None
    detail: str = ""


Line = Header | Invoke | Result | Fault


@dataclass(frozen=True, slots=True)
class Operation:
    """An invocation paired with its result.

    Args:
        begin: time of the invocation.
        end: time at which the client got a response or gave up; `FOREVER` if neither. An operation
            with an unknown outcome may take effect later.
    """

    id: str
    client: str
    node: str
    kind: str
    arguments: dict[str, Any]
    begin: int
    end: int
    outcome: Outcome
    status: int | None = None
    slug: str | None = None
    revision: int | None = None
    answer: dict[str, Any] = field(default_factory=dict)
    why: str | None = None

    @property
    def ok(self) -> bool:
        """Whether it was acknowledged."""
        return self.outcome == "ok"

    @property
    def may_have_run(self) -> bool:
        """Whether it may have taken effect."""
        return self.outcome in ("ok", "unknown")


@dataclass(frozen=True)
class History:
    """Operations in invocation order and faults in time order."""

    operations: tuple[Operation, ...]
    faults: tuple[Fault, ...] = ()
    nodes: tuple[str, ...] = ()
    run: dict[str, Any] = field(default_factory=dict)

    @property
    def begin(self) -> int:
        """The time of the first line."""
        times = [item.begin for item in self.operations[:1]] + [item.at for item in self.faults[:1]]
        return min(times, default=0)

    def of(self, *kinds: str) -> Iterator[Operation]:
        """Return the operations of these kinds, in order."""
        return (item for item in self.operations if item.kind in kinds)

    def counts(self) -> dict[str, Counter[Outcome]]:
        """Count operations by kind and outcome, sorted by kind."""
        counts: dict[str, Counter[Outcome]] = {}
        for item in self.operations:
            counts.setdefault(item.kind, Counter())[item.outcome] += 1
        return dict(sorted(counts.items()))


_encoder = msgspec.json.Encoder()
_decoder: msgspec.json.Decoder[Line] = msgspec.json.Decoder(Line)


class Writer:
    """Appender for a history file. Each line is one write, so threads may share it."""

    def __init__(self, file: Path, header: Header) -> None:
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
        self.file = file
        self._fd = os.open(file, flags, 0o644)
        if os.fstat(self._fd).st_size == 0:
            self.write(header)

    def write(self, line: Line) -> None:
        """Append a line. Raises OSError."""
        os.write(self._fd, _encoder.encode(line) + b"\n")

    def close(self) -> None:
        os.close(self._fd)


def read_checked(
    file: Path, kind: type[_T], problem: Callable[[_T, list[_T]], str | None]
) -> list[_T]:
    """Decode and validate a JSON lines file, skipping blank lines.

    Args:
        problem: given an item and its predecessors, returns an error message or None.

    Raises OSError or Unreadable.
    """
    decoder = msgspec.json.Decoder(kind)
    found: list[_T] = []
    with file.open("rb") as stream:
        for number, line in enumerate(stream, 1):
            if not line.strip():
                continue
            try:
                item = decoder.decode(line)
            except UNREADABLE as error:
                raise Unreadable(str(file), number, str(error)) from error
            reason = problem(item, found)
            if reason is not None:
                raise Unreadable(str(file), number, reason)
            found.append(item)
    return found


def read_lines(file: Path) -> list[Line]:
    """Read the lines of a history. Raises OSError or Unreadable."""
    lines: list[Line] = []
    with file.open("rb") as stream:
        for number, raw in enumerate(stream, 1):
            try:
                line = _decoder.decode(raw)
            except UNREADABLE as error:
                raise Unreadable(str(file), number, str(error)) from error
            if isinstance(line, Header) != (number == 1):
                reason = "the first line, and only the first, must be a `history` header"
                raise Unreadable(str(file), number, reason)
            if isinstance(line, Header) and line.version != FORMAT:
                reason = f"format version {line.version} is not supported; expected {FORMAT}"
                raise Unreadable(str(file), number, reason)
            lines.append(line)
    if not lines:
        raise Unreadable(str(file), 1, "the file is empty")
    return lines


def load(*files: Path) -> History:
    """Load files as one history. Raises OSError or Unreadable."""
    lines: list[tuple[str, int, Line]] = []
    for file in files:
        lines += [(str(file), number, line) for number, line in enumerate(read_lines(file), 1)]
    return _pair(lines)


def paired(lines: Iterable[Line]) -> History:
    """Build a history from lines in memory. Raises Unreadable."""
    return _pair([("memory", number, line) for number, line in enumerate(lines, 1)])


def _pair(lines: list[tuple[str, int, Line]]) -> History:
    invokes: dict[str, Invoke] = {}
    results: dict[str, Result] = {}
    faults: list[Fault] = []
    headers: list[Header] = []
    for file, number, line in lines:
        match line:
            case Header():
                headers.append(line)
            case Fault():
                faults.append(line)
            case Invoke():
                if invokes.setdefault(line.id, line) is not line:
                    raise Unreadable(file, number, f"operation {line.id} is invoked twice")
            case Result():
                if results.setdefault(line.id, line) is not line:
                    raise Unreadable(file, number, f"operation {line.id} has two results")
    for file, number, line in lines:
        if isinstance(line, Result):
            invoke = invokes.get(line.id)
            if invoke is None:
                raise Unreadable(file, number, f"operation {line.id} was never invoked")
            if line.at < invoke.at:
                raise Unreadable(file, number, f"operation {line.id} ends before it begins")
    operations = [join(invoke, results.get(invoke.id)) for invoke in invokes.values()]
    return History(
        tuple(sorted(operations, key=lambda item: (item.begin, item.id))),
        tuple(sorted(faults, key=lambda item: item.at)),
        tuple(dict.fromkeys(node for header in headers for node in header.nodes)),
        {key: value for header in headers for key, value in header.run.items()},
    )


def join(invoke: Invoke, result: Result | None) -> Operation:
    """Pair an invocation with its result; without one, the outcome is unknown."""
    head = (invoke.id, invoke.client, invoke.node, invoke.kind, invoke.arguments, invoke.at)
    if result is None:
        return Operation(*head, FOREVER, "unknown", why="the history ends before its outcome")
    return Operation(
        *head,
        result.at,
        result.outcome,
        result.status,
        result.slug,
        result.revision,
        result.answer,
        result.why,
    )


def save(file: Path, lines: Iterable[Line], header: Header) -> None:
    """Write a history in time order. Raises OSError."""
    ordered = sorted((line for line in lines if not isinstance(line, Header)), key=_time)
    with file.open("wb") as stream:
        stream.write(_encoder.encode(header) + b"\n")
        stream.writelines(_encoder.encode(line) + b"\n" for line in ordered)


def _time(line: Line) -> int:
    return 0 if isinstance(line, Header) else line.at
