"""Checker for guarded transactions.

A transaction must not commit after its guarding lock or session has ended, and a guard that still
holds must not abort it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from chaos.checkers.common.clocks import Clocks, clocks_of
from chaos.checkers.common.responses import TransactionView, token_of
from chaos.checkers.resources.transactions import TransactionOps, transactions_of
from chaos.checkers.violation import Violation, evidence
from chaos.history import FOREVER, History, Operation

Key = tuple[str, int]
"""Lock name and token."""


_SHARING = frozenset(("mode", "permits", "limit"))
"""Acquire arguments that allow several holders."""


class _GuardTargets:
    """Index of the grants and sessions that guards can refer to.

    Attributes:
        granted: the acquire of each grant.
        releases: each grant's releases that may have been executed.
        over: the earliest operation proving that a grant or session had ended.
    """

    def __init__(self, history: History) -> None:
        self.granted: dict[Key, Operation] = {}
        self.releases: dict[Key, list[Operation]] = {}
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
            if item.may_have_run:
                self.releases.setdefault(key, []).append(item)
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

    def _is_over(self, what: Any, proof: Operation) -> None:
        known = self.over.get(what)
        if known is None or proof.end < known.end:
            self.over[what] = proof


def check(history: History) -> Iterator[Violation]:
    targets, clocks = _GuardTargets(history), clocks_of(history)
    for txn in transactions_of(history).values():
        begun, decided = txn.begun, txn.decided()
        if begun is None or not decided or not begun.arguments.get("guards"):
            continue
        first = min(decided, key=lambda observation: observation.operation.end)
        if first.decision == "commit":
            yield from _check_commit(txn, begun, first, targets)
        elif first.reason == "guard":
            yield from _check_abort(txn, begun, first, targets, clocks)


def _check_commit(
    txn: TransactionOps, begun: Operation, first: TransactionView, targets: _GuardTargets
) -> Iterator[Violation]:
    earliest = _earliest(txn, begun)
    for guard in begun.arguments["guards"]:
        proof = targets.over.get(_guarded(guard))
        if proof is not None and proof.end < earliest:
            text = f"transaction {txn.id} was committed, though its guard {guard} was gone"
            yield Violation("commit past a guard", text, evidence(begun, proof, first.operation))
            return


def _earliest(txn: TransactionOps, begun: Operation) -> int:
    """Return the earliest possible commit time: when all required requests had been sent."""
    for_it = txn.sent_votes("commit")
    moments = [
        min((item.begin for item in for_it.get(name, ())), default=begun.begin)
        for name in begun.arguments["participants"]
    ]
    if begun.arguments.get("decide") != "auto":
        commits = [item.begin for item in txn.commits if item.may_have_run]
        moments.append(min(commits, default=begun.begin))
    return max(moments)


def _check_abort(
    txn: TransactionOps,
    begun: Operation,
    first: TransactionView,
    targets: _GuardTargets,
    clocks: Clocks,
) -> Iterator[Violation]:
    """Check an abort, if the failed guard is on a lock with its own lease."""
    guard = first.operation.answer.get("guard")
    key = _guarded(guard) if isinstance(guard, dict) else None
    grant = targets.granted.get(key) if isinstance(key, tuple) else None
    if grant is None or not isinstance(key, tuple) or grant.arguments.get("session") is not None:
        return
    until = clocks.earliest_expiry(grant.begin, float(grant.arguments["ttl"]))
    releases = min((item.begin for item in targets.releases.get(key, ())), default=FOREVER)
    if first.operation.end < min(until, releases):
        text = f"transaction {txn.id} was aborted by its guard {guard}, which held"
        yield Violation("abort past a guard", text, evidence(begun, grant, first.operation))


def _guarded(guard: dict[str, Any]) -> Any:
    if "lock" in guard:
        return str(guard["lock"]), int(guard["token"])
    return guard.get("session")
