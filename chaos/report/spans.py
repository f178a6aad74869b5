"""Converts fault events to time spans in the lanes of the timeline."""

from __future__ import annotations

from dataclasses import dataclass

from chaos.history import Fault, History

LINKS = "links"
CLIENTS = "clients"
CLUSTER = "cluster"


@dataclass(frozen=True)
class Category:
    """A group of faults with one colour. Their names contain one of the `words`."""

    label: str
    colour: str
    words: str = ""


CATEGORIES = {
    "kill": Category("process killed", "#c93434", "kill crash power"),
    "start": Category("restarting", "#e6b0aa"),
    "disk": Category("disk", "#a35c05", "disk sync read flip full space torn write"),
    "care": Category(
        "restart, wipe, membership",
        "#64748b",
        "rolling restart wipe rejoin transfer member snapshot remove",
    ),
    "link": Category(
        "network",
        "#13808a",
        "partition isolat split halves one-way one_way cut mute deaf link delay loss reset stall"
        " storm network garbage flapping late segment",
    ),
    "clock": Category("clock", "#4453c4", "clock drift leap"),
    "pause": Category("process paused", "#7a55c7", "pause suspend"),
    "other": Category("other", "#8a8f98"),
}


@dataclass(frozen=True, eq=False)
class Span:
    """The period during which a fault was active.

    Args:
        lane: a node, `links`, `clients`, or `cluster` for anything else.
        name: name of the fault.
        category: a key of `CATEGORIES`. `start` marks a restarting node.
        begin: start in nanoseconds.
        end: end in nanoseconds, or None if not recorded.
        detail: additional information.
    """

    lane: str
    name: str
    category: str
    begin: int
    end: int | None
    detail: str = ""


def category_of(name: str) -> str:
    """Return the category of a fault name."""
    for key, category in CATEGORIES.items():
        if any(word in name.lower() for word in category.words.split()):
            return key
    return "other"


def spans(history: History) -> list[Span]:
    """Return the spans of all faults, ordered by start."""
    found = _Spans(history.nodes)
    for fault in history.faults:
        found.take(fault)
    return found.close()


def lanes(history: History, found: list[Span]) -> list[str]:
    """Return the lanes: nodes, links, and the clients and cluster if affected."""
    used = {span.lane for span in found}
    others = (LINKS, CLIENTS, CLUSTER)
    nodes = [*history.nodes, *sorted(used - {*history.nodes, *others})]
    return [*nodes, LINKS, *(lane for lane in others[1:] if lane in used)]


@dataclass(frozen=True)
class Level:
    """The place of a span among `count` overlapping ones. `number` starts at 0."""

    number: int
    count: int


def levels(found: list[Span]) -> dict[Span, Level]:
    """Stack the spans that overlap in a lane."""
    placed: dict[Span, Level] = {}
    for lane in {span.lane for span in found}:
        group: list[tuple[Span, int]] = []
        ends: list[float] = []
        for span in found:
            if span.lane != lane:
                continue
            if all(end <= span.begin for end in ends):
                placed.update({one: Level(level, len(ends)) for one, level in group})
                group, ends = [], []
            free = (level for level, end in enumerate(ends) if end <= span.begin)
            level = next(free, len(ends))
            ends[level : level + 1] = [float("inf") if span.end is None else span.end]
            group.append((span, level))
        placed.update({one: Level(level, len(ends)) for one, level in group})
    return placed


class _Spans:
    """Builder that pairs start and end events."""

    def __init__(self, nodes: tuple[str, ...]) -> None:
        self._nodes = nodes
        self._found: list[Span] = []
        self._open: dict[tuple[str, int], tuple[Fault, list[str]]] = {}
        self._down: dict[str, Fault] = {}
        self._back: dict[str, Fault] = {}

    def take(self, fault: Fault) -> None:
        match fault.what:
            case "kill":
                for node in fault.nodes:
                    self._end_life(node, fault.at)
                    self._down[node] = fault
            case "start":
                for node in fault.nodes:
                    self._end_life(node, fault.at)
                    self._back[node] = fault
            case "ready" | "recovered":
                for node in fault.nodes:
                    self._end_life(node, fault.at)
            case "begin":
                self._open[fault.role, fault.round] = (fault, self._lanes(fault))
            case "end":
                self._end(fault)
            case _:
                for lane in self._lanes(fault):
                    name = fault.what if not fault.role else f"{fault.what} ({fault.role})"
                    self._add(lane, name, category_of(fault.what), fault, fault.at)

    def close(self) -> list[Span]:
        for fault, lanes_ in self._open.values():
            for lane in lanes_:
                self._add(lane, fault.role, category_of(fault.role), fault, None)
        for node in [*self._down, *self._back]:
            self._end_life(node, None)
        return sorted(self._found, key=lambda span: (span.begin, span.lane))

    def _end(self, fault: Fault) -> None:
        key = (fault.role, fault.round)
        begun, lanes_ = self._open.pop(key, (fault, self._lanes(fault)))
        for lane in lanes_:
            self._add(lane, fault.role, category_of(fault.role), begun, fault.at)

    def _end_life(self, node: str, at: int | None) -> None:
        killed, started = self._down.pop(node, None), self._back.pop(node, None)
        if killed is not None:
            name = f"kill-{killed.role}".rstrip("-")
            self._add(node, name, "kill", killed, at)
        if started is not None:
            self._add(node, "start", "start", started, at)

    def _lanes(self, fault: Fault) -> list[str]:
        name = fault.role or fault.what
        if "client" in name:
            return [CLIENTS]
        if category_of(name) == "link":
            return [LINKS]
        return list(fault.nodes) or [CLUSTER]

    def _add(self, lane: str, name: str, category: str, fault: Fault, end: int | None) -> None:
        detail = f"round {fault.round}" if fault.round else ""
        if lane == LINKS and fault.nodes:
            name = f"{name} {', '.join(fault.nodes)}"
        if fault.detail:
            detail = f"{detail}: {fault.detail}" if detail else fault.detail
        self._found.append(Span(lane, name, category, fault.at, end, detail))
