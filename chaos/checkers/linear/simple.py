"""Translates transactions of the simple protocol to steps of `simple_model`.

A prepare is also a /v1 transaction and can be decided there by its id.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from chaos.checkers.common.clocks import clocks_of
from chaos.checkers.linear import simple_model as model
from chaos.checkers.linear.simple_model import (
    ABORTED,
    COMMITTED,
    Decide,
    KeyState,
    NotPrepared,
    Prepare,
)
from chaos.checkers.linear.steps import Model, Step
from chaos.history import FOREVER, History, Operation

RETENTION = 600.0
"""Retention of a decision in seconds."""
UNNAMED = "an unacknowledged value"
DECISIONS = {"commit": COMMITTED, "rollback": ABORTED}


def objects_of(history: History) -> Iterator[tuple[str, Model[KeyState], list[Step[KeyState]]]]:
    """Yield the name, model and steps of each key."""
    converter = _Converter(history)
    steps: dict[str, list[Step[KeyState]]] = defaultdict(list)
    for item in history.of("simple.prepare", "simple.commit", "simple.rollback"):
        if item.outcome != "never-sent":
            key = str(item.arguments["key"])
            read = converter.prepare if item.kind == "simple.prepare" else converter.decide
            step = read(key, item)
            if step is not None:
                steps[key].append(step)
    for item in history.of("transaction.commit", "transaction.rollback"):
        for key, step in converter.by_number(item):
            steps[key].append(step)
    for key, of_key in steps.items():
        yield f"simple transaction {key}", model.MODEL, of_key


class _Converter:
    """Converter from operations to steps; an operation that reveals nothing gives None."""

    def __init__(self, history: History) -> None:
        self._clocks = clocks_of(history)
        self._keys: dict[int, str] = {}
        self._kept: dict[str, dict[str, int]] = defaultdict(dict)
        self._last_queried: dict[str, dict[str, int]] = defaultdict(dict)
        self._named: set[tuple[str, str]] = set()
        self._unacked: dict[str, int] = {}
        for item in history.of("simple.prepare", "simple.commit", "simple.rollback"):
            self._record(item)
        begun = {item.answer.get("id") for item in history.of("transaction.begin") if item.ok}
        self._known_ids = begun.union(self._keys)

    def _record(self, item: Operation) -> None:
        key, number = str(item.arguments["key"]), _number(item)
        if number is not None:
            self._keys[number] = key
        value = _value(item)
        if item.kind != "simple.prepare":
            if value is not None and item.outcome != "never-sent":
                self._named.add((key, value))
            if value is not None and item.outcome in ("ok", "refused"):
                last_queried = self._last_queried[key]
                last_queried[value] = max(last_queried.get(value, 0), item.end)
            return
        assert value is not None
        self._kept[key].setdefault(value, self._clocks.earliest_expiry(item.begin, RETENTION))
        if item.outcome == "unknown":
            self._unacked.setdefault(key, item.begin)

    def prepare(self, key: str, item: Operation) -> Step[KeyState] | None:
        number = _number(item)
        if item.slug == "already-prepared":
            return Step(item, partial(model.already_prepared, number), limit=number or FOREVER)
        if item.outcome == "refused":
            return None
        until = self._clocks.earliest_expiry(item.begin, float(item.arguments["expire"]))
        value = str(item.arguments["value"])
        if item.outcome == "unknown":
            equivalence = None
            if (key, value) not in self._named:
                # No request refers to the value, so such prepares are interchangeable.
                value, equivalence = UNNAMED, item.arguments["expire"]
            prepare = Prepare(value, until, item.begin, self._last_queried[key])
            return Step(
                item, partial(model.prepared, prepare, 0), optional=True, equivalence=equivalence
            )
        prepare = Prepare(value, until, item.begin, self._last_queried[key])
        if number is None:
            return None
        return Step(item, partial(model.prepared, prepare, number), limit=number)

    def decide(self, key: str, item: Operation) -> Step[KeyState] | None:
        """Convert a commit or rollback."""
        value = _value(item)
        decide = Decide(value, DECISIONS[item.kind.partition(".")[2]])
        if item.outcome == "unknown":
            return Step(item, partial(model.may_be_decided, decide), optional=True)
        if item.ok:
            return Step(item, partial(model.decided, decide, _number(item)))
        if item.slug == "transaction-decided":
            return Step(item, partial(model.contrary, decide))
        if item.slug == "not-prepared":
            refusal = NotPrepared(decide, item.end, item.answer.get("state"), self._kept[key])
            return Step(item, partial(model.not_prepared, refusal))
        return None

    def by_number(self, item: Operation) -> Iterator[tuple[str, Step[KeyState]]]:
        """Convert a /v1 commit or rollback, once for each key that it may affect."""
        number, state = item.arguments.get("id"), DECISIONS[item.kind.partition(".")[2]]
        if not isinstance(number, int):
            return
        key = self._keys.get(number)
        if key is None:
            if item.may_have_run and number not in self._known_ids:
                # The id belongs to an unacknowledged prepare or begin.
                for unacked in self._unacked:
                    yield unacked, self._maybe(item, number, state)
        elif item.outcome == "unknown":
            yield key, self._maybe(item, number, state)
        elif item.ok:
            yield key, Step(item, partial(model.decided_by_number, number, state))
        elif item.slug == "transaction-decided":
            yield key, Step(item, partial(model.contrary_by_number, number, state))

    def _maybe(self, item: Operation, number: int, state: str) -> Step[KeyState]:
        transition: Callable[[KeyState], Any] = partial(
            model.may_be_decided_by_number, number, state
        )
        return Step(item, transition, optional=True, limit=number)


def _value(item: Operation) -> str | None:
    value = item.arguments.get("prepared" if item.kind == "simple.rollback" else "value")
    return None if value is None else str(value)


def _number(item: Operation) -> int | None:
    number = item.answer.get("transaction")
    return number if isinstance(number, int) else None
