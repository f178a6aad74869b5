"""Checker for the values of elections and for run-once slots. The terms are checked as locks.

Each value is proclaimed only once, so a read identifies the proclamation that it saw. For a slot
with the default retention, all responses must name the same claimant.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from chaos.checkers.common.responses import may_have_held
from chaos.checkers.violation import Violation, evidence
from chaos.history import History, Operation


def check(history: History) -> Iterator[Violation]:
    for values in _values_of(history).values():
        yield from _shown_values(values)
    yield from _slots(history)


# Values.


@dataclass(slots=True)
class _Values:
    """Writes and reads of one election's value.

    Args:
        writers: the proclamation or campaign that set each value.
        proclaimed: acknowledged proclamations.
        reads: tuples of read, value and token of the value's term.
    """

    name: str
    writers: dict[Any, Operation] = field(default_factory=dict)
    proclaimed: list[Operation] = field(default_factory=list)
    reads: list[tuple[Operation, Any, int | None]] = field(default_factory=list)


def _values_of(history: History) -> dict[str, _Values]:
    found: dict[str, _Values] = {}
    for item in history.of("election.campaign", "election.proclaim", "election.read"):
        name = str(item.arguments["name"])
        values = found.setdefault(name, _Values(name))
        if item.kind == "election.read":
            if item.ok:
                seen = item.answer.get("value")
                values.reads.append((item, seen, item.answer.get("value_token")))
            continue
        if may_have_held(item) and item.arguments.get("value") is not None:
            values.writers[item.arguments["value"]] = item
        if item.kind == "election.proclaim" and item.ok:
            values.proclaimed.append(item)
    return found


def _shown_values(values: _Values) -> Iterator[Violation]:
    for read, value, token in values.reads:
        writer = values.writers.get(value)
        if value is not None and (writer is None or writer.begin > read.end):
            text = f"election {values.name} shows {value!r}, which was never proclaimed"
            yield Violation("value never proclaimed", text, evidence(writer, read))
            continue
        if writer is not None and writer.arguments.get("token", token) != token:
            text = f"{value!r} was proclaimed in term {writer.arguments['token']}, not in {token}"
            yield Violation("value of another term", text, evidence(writer, read))
        newer = _newer(values, read, writer, token)
        if newer is not None:
            text = (
                f"election {values.name} shows {value!r} of term {token}, after"
                f" {newer.arguments['value']!r} was proclaimed in term {newer.arguments['token']}"
            )
            yield Violation("value lost", text, evidence(writer, newer, read))


def _newer(
    values: _Values, read: Operation, writer: Operation | None, token: int | None
) -> Operation | None:
    """Return a proclamation acknowledged before the read and newer than the value read."""
    for item in values.proclaimed:
        if item.end >= read.begin or item is writer:
            continue
        term = int(item.arguments["token"])
        if token is None or term > token:
            return item
        # The campaign's value is the first of its term.
        first = writer is not None and writer.kind == "election.campaign"
        earlier = writer is not None and writer.ok and writer.end < item.begin
        if term == token and (first or earlier):
            return item
    return None


# Slots.


def _slots(history: History) -> Iterator[Violation]:
    claimants: dict[tuple[str, str], dict[str, Operation]] = defaultdict(dict)
    given: dict[tuple[str, str], Operation] = {}
    for item in history.of("once.claim", "once.read"):
        which = (str(item.arguments["name"]), str(item.arguments["slot"]))
        owner = _claimant(item)
        if owner is not None and "retention" not in item.arguments:
            claimants[which].setdefault(owner, item)
            if which not in given or item.end < given[which].end:
                given[which] = item
    for (name, slot), owners in claimants.items():
        if len(owners) > 1:
            text = f"slot {slot} of {name} belongs to {' and '.join(owners)}"
            yield Violation("slot given twice", text, evidence(*owners.values()))
    for item in history.of("once.read"):
        name, slot = str(item.arguments["name"]), str(item.arguments["slot"])
        first = given.get((name, slot))
        free = item.ok and item.answer.get("claimant") is None
        if free and first is not None and first.end < item.begin:
            text = f"slot {slot} of {name} is free, although it was claimed earlier"
            yield Violation("slot lost", text, evidence(first, item))


def _claimant(item: Operation) -> str | None:
    """Return the slot's owner according to this response."""
    if item.kind == "once.read":
        claimant = item.answer.get("claimant") if item.ok else None
        return None if claimant is None else str(claimant["owner"])
    if item.ok:
        return str(item.arguments["owner"])
    return str(item.answer["owner"]) if item.slug == "slot-taken" else None
