"""Model of a transaction key in the simple protocol: one prepared value at a time, decided once.

A prepared value aborts spontaneously when it expires. Earlier decisions stay in the state while
later requests still refer to them. A prepare is also a /v1 transaction and can be decided there by
its id.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable
from dataclasses import replace
from typing import NamedTuple

from chaos.checkers.common.clocks import clocks_of
from chaos.checkers.common.cluster_time import cluster_time
from chaos.checkers.linear import Objects
from chaos.checkers.linear.model import Model, Results
from chaos.checkers.resources.transactions.model import is_overdue
from chaos.history import FOREVER, History, Operation

PREPARED, COMMITTED, ABORTED = "prepared", "committed", "aborted"
RETENTION = 600.0
"""Retention of a decision in seconds."""
UNNAMED = "an unacknowledged value"
"""Stands for the values that no response or decision refers to, which are interchangeable."""


class Key(NamedTuple):
    """State of one key.

    Args:
        last: highest known transaction id.
        value: value of the latest prepare, or None.
        state: state of the latest prepare, or None.
        number: its transaction id; 0 until a response reveals it.
        until: its earliest expiry.
        earlier: value and state of earlier prepares.
    """

    last: int
    value: str | None = None
    state: str | None = None
    number: int = 0
    until: int = 0
    earlier: frozenset[tuple[str, str]] = frozenset()

    def state_of(self, value: str | None) -> str | None:
        """Return the state of a value; None stands for the latest."""
        return self.state if value in (None, self.value) else dict(self.earlier).get(value or "")

    def decided(self, state: str) -> Key:
        return self._replace(state=state, until=0)

    def with_number(self, number: int) -> Key | None:
        """Return the key with `number` as the id of its latest prepare, or None if impossible."""
        if self.number == 0 and self.value is not None and number > self.last:
            return self._replace(number=number, last=number)
        return self if self.number == number else None


def simple_transactions(history: History) -> Objects[Key]:
    """Yield each key, with the /v1 commits and rollbacks that may have decided its prepares."""
    requests: dict[str, list[Operation]] = defaultdict(list)
    keys: dict[int, str] = {}
    unacked: set[str] = set()
    for item in history.of("simple.prepare", "simple.commit", "simple.rollback"):
        key = item.arguments["key"]
        if item.outcome != "never-sent":
            requests[key].append(item)
        if item.answer.get("transaction"):
            keys[item.answer["transaction"]] = key
        if item.kind == "simple.prepare" and item.outcome == "unknown":
            unacked.add(key)
    begun = {item.answer["id"] for item in history.of("transaction.begin") if item.ok}
    for item in history.of("transaction.commit", "transaction.rollback"):
        number = item.arguments["id"]
        if number in keys:
            requests[keys[number]].append(item)
        elif number not in begun and item.may_have_run:
            # The id belongs to an unacknowledged begin, or to such a prepare of any key.
            for key in unacked:
                requests[key].append(replace(item, outcome="unknown"))
    for key, of_key in requests.items():
        yield f"simple transaction {key}", KeyModel(of_key, history), of_key


class KeyModel(Model[Key]):
    """The model of the key with these requests."""

    initial = Key(0)
    rejections = frozenset(("already-prepared", "not-prepared", "transaction-decided"))

    def __init__(self, requests: list[Operation], history: History) -> None:
        self._clocks = clocks_of(history)
        self._elapsed = cluster_time(history)
        self._prepares: dict[str | None, list[Operation]] = defaultdict(list)
        self._last_named: dict[str | None, int] = {}
        """For each value that a decision names, the time until which the state must keep it."""
        self._confirmed = {
            _value(item) for item in requests if item.ok or item.slug == "transaction-decided"
        }
        for item in requests:
            value = _value(item)
            if item.kind == "simple.prepare":
                self._prepares[value].append(item)
            elif item.may_have_run or item.slug in self.rejections:
                until = 0 if item.outcome == "unknown" else item.end
                self._last_named[value] = max(self._last_named.get(value, 0), until)

    def execute(self, state: Key, item: Operation) -> Results[Key]:
        if state.state == PREPARED and self._is_overdue(state, item):
            return
        if item.kind == "simple.prepare":
            busy = state.state == PREPARED
            yield (state, "already-prepared") if busy else (self._prepared(state, item), None)
        elif item.kind.startswith("simple."):
            value = _value(item)
            present = state.state_of(value)
            if present is not None:
                yield _decide(state, present, item)
            if present is None or (
                present != PREPARED and self._may_be_forgotten(state, value, item)
            ):
                yield state, "not-prepared"
        elif (latest := state.with_number(item.arguments["id"])) is not None:
            if latest.state == PREPARED or item.outcome != "unknown":
                yield _decide(latest, latest.state, item)
        elif item.arguments["id"] <= state.last:  # the state does not keep earlier ids
            yield from ((state, None), (state, "transaction-decided"))

    def _is_overdue(self, key: Key, item: Operation) -> bool:
        prepares = self._prepares[key.value]
        if len(prepares) != 1 or not prepares[0].ok:
            return False
        return is_overdue(prepares[0], prepares[0].arguments["expire"], item, self._elapsed)

    def _prepared(self, key: Key, item: Operation) -> Key:
        value = UNNAMED if self._is_unnamed(item) else item.arguments["value"]
        # Keeping values that may never have been prepared would make a state of each subset.
        is_certain = key.number != 0 or key.value in self._confirmed
        latest = {(key.value, key.state)} if key.value and key.state and is_certain else set()
        earlier = frozenset(
            (old, state)
            for old, state in key.earlier | latest
            if old != value and self._last_named.get(old, 0) > item.begin
        )
        until = self._clocks.earliest_expiry(item.begin, item.arguments["expire"])
        return Key(key.last, value, PREPARED, 0, until, earlier)

    def _is_unnamed(self, item: Operation) -> bool:
        return not item.ok and item.arguments["value"] not in self._last_named

    def _may_be_forgotten(self, key: Key, value: str | None, item: Operation) -> bool:
        """Return whether the retention of a value may have ended; None stands for the latest."""
        prepares = self._prepares[value or key.value]
        return (
            not prepares or self._clocks.earliest_expiry(prepares[0].begin, RETENTION) <= item.end
        )

    def observe(self, state: Key, item: Operation) -> Key | None:
        if item.slug == "not-prepared":
            shown = item.answer.get("state", state.state)
            is_gone = shown == "none" and self._may_be_forgotten(state, None, item)
            return state if shown == state.state or is_gone else None
        is_latest = item.kind == "simple.prepare" or _value(item) in (None, state.value)
        if is_latest and "transaction" in item.answer:
            return state.with_number(item.answer["transaction"])
        return state

    def spontaneous(self, state: Key) -> Iterable[tuple[int, Key]]:
        return ((state.until, state.decided(ABORTED)),) if state.state == PREPARED else ()

    def describe(self, state: Key) -> str:
        if state.state is None:
            return "nothing prepared"
        number = f" (transaction {state.number})" if state.number else ""
        return f"{state.value} {state.state}{number}"

    def level(self, state: Key) -> int:
        return state.last

    def limit(self, item: Operation) -> int:
        if item.kind == "simple.prepare":
            return int(item.answer.get("transaction", FOREVER))
        return int(item.arguments.get("id", FOREVER)) if item.outcome == "unknown" else FOREVER

    def equivalence(self, item: Operation) -> Hashable:
        unnamed = item.kind == "simple.prepare" and self._is_unnamed(item)
        return item.arguments["expire"] if unnamed else None


def _decide(key: Key, present: str | None, item: Operation) -> tuple[Key, str | None]:
    """Execute a commit or rollback of a value in the state `present`."""
    wanted = COMMITTED if item.kind.endswith(".commit") else ABORTED
    if present == PREPARED:
        return key.decided(wanted), None
    return key, None if present == wanted else "transaction-decided"


def _value(item: Operation) -> str | None:
    """Return the value that a request names, if any."""
    return item.arguments.get("prepared" if item.kind == "simple.rollback" else "value")
