"""Checker for guarded transactions.

A transaction must not commit after its guarding lock or session has ended, and a guard that still
holds must not abort it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from chaos.checkers.clocks import Clocks, clocks_of
from chaos.checkers.facts import TransactionSeen, token_of
from chaos.checkers.transactions import Asked, transactions_of
from chaos.checkers.violation import Violation, shown
from chaos.history import FOREVER, History, Operation

Key = tuple[str, int]
"""Lock name and token."""


_SHARING = frozenset(("mode", "permits", "limit"))
"""Acquire arguments that allow several holders."""


class _Held:
    """Index of the grants and sessions that guards can refer to.

    Attributes:
        granted: the acquire of each grant.
        releases: each grant's releases that may have been executed.
        over: the earliest operation proving that a grant or session had ended.
    """

    def __init__(self, history: History) -> None:
        self.granted: dict[Key, Operation] = {}
        self.let_go: dict[Key, list[Operation]] = {}
        self.over: dict[Any, Operation] = {}
        by_lock: dict[str, list[Key]] = {}
        for item in history.of("lock.acquire"):
            token = token_of(item)
            if item.ok and token is not None:
                key = (str(item.arguments["name"]), token)
                self.granted.setdefault(key, item)
                if not _SHARING & item.arguments.keys():
                    by_lock.setdefault(key[0], []).append(key)
        for item in history.of("lock.release"):
            key = (str(item.arguments["name"]), int(item.arguments["token"]))
            if item.sent:
                self.let_go.setdefault(key, []).append(item)
            if item.ok:
                self._is_over(key, item)
        for item in history.of("session.close"):
            if item.ok:
                self._is_over(int(item.arguments["id"]), item)
        for keys in by_lock.values():
            # A later grant proves that the previous one has ended.
            first: Operation | None = None
            for key in sorted(keys, key=lambda it: it[1], reverse=True):
                if first is not None:
                    self._is_over(key, first)
                grant = self.granted[key]
                first = grant if first is None or grant.end < first.end else first

    def _is_over(self, what: Any, shows: Operation) -> None:
        known = self.over.get(what)
        if known is None or shows.end < known.end:
            self.over[what] = shows


def judge(history: History) -> Iterator[Violation]:
    held, clocks = _Held(history), clocks_of(history)
    for asked in transactions_of(history).values():
        begun, decided = asked.begun, asked.decided()
        if begun is None or not decided or not begun.arguments.get("guards"):
            continue
        first = min(decided, key=lambda sight: sight.operation.end)
        if first.decision == "commit":
            yield from _rightly_committed(asked, begun, first, held)
        elif first.reason == "guard":
            yield from _rightly_aborted(asked, begun, first, held, clocks)


def _rightly_committed(
    asked: Asked, begun: Operation, first: TransactionSeen, held: _Held
) -> Iterator[Violation]:
    earliest = _earliest(asked, begun)
    for guard in begun.arguments["guards"]:
        shows = held.over.get(_guarded(guard))
        if shows is not None and shows.end < earliest:
            text = f"transaction {asked.id} was committed, though its guard {guard} was gone"
            yield Violation("commit past a guard", text, shown(begun, shows, first.operation))
            return


def _earliest(asked: Asked, begun: Operation) -> int:
    """Return the earliest possible commit time: when all required requests had been sent."""
    for_it = asked.sent_votes("commit")
    moments = [
        min((item.begin for item in for_it.get(name, ())), default=begun.begin)
        for name in begun.arguments["participants"]
    ]
    if begun.arguments.get("decide") != "auto":
        commits = [item.begin for item in asked.commits if item.sent]
        moments.append(min(commits, default=begun.begin))
    return max(moments)


def _rightly_aborted(
    asked: Asked, begun: Operation, first: TransactionSeen, held: _Held, clocks: Clocks
) -> Iterator[Violation]:
    """Check an abort, if the failed guard is on a lock with its own lease."""
    guard = first.operation.answer.get("guard")
    key = _guarded(guard) if isinstance(guard, dict) else None
    grant = held.granted.get(key) if isinstance(key, tuple) else None
    if grant is None or not isinstance(key, tuple) or grant.arguments.get("session") is not None:
        return
    until = clocks.surely_until(grant.begin, float(grant.arguments["ttl"]))
    let_go = min((item.begin for item in held.let_go.get(key, ())), default=FOREVER)
    if first.operation.end < min(until, let_go):
        text = f"transaction {asked.id} was aborted by its guard {guard}, which held"
        yield Violation("abort past a guard", text, shown(begun, grant, first.operation))


def _guarded(guard: dict[str, Any]) -> Any:
    if "lock" in guard:
        return str(guard["lock"]), int(guard["token"])
    return guard.get("session")
