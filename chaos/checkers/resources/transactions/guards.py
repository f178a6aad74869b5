"""Checker for guarded transactions.

A transaction must not commit after its guarding lock or session has ended, and a guard that still
holds must not abort it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from chaos.checkers.common.clocks import Clocks, clocks_of
from chaos.checkers.resources.transactions.model import begin_of, requests_by_transaction
from chaos.checkers.violation import Violation, evidence
from chaos.history import History, Operation

Key = tuple[str, int]
"""Lock name and token."""


class GuardTargets:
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
            if item.ok:
                key = (str(item.arguments["name"]), int(item.answer["token"]))
                self.granted.setdefault(key, item)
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

    def held_until(self, what: Any, clocks: Clocks) -> int:
        """Return the earliest end of a grant with its own lease; 0 for anything else."""
        grant = self.granted.get(what)
        if grant is None or grant.arguments.get("session") is not None:
            return 0
        until = clocks.earliest_expiry(grant.begin, float(grant.arguments["ttl"]))
        return min([until, *(item.begin for item in self.releases.get(what, ()))])

    def _is_over(self, what: Any, proof: Operation) -> None:
        known = self.over.get(what)
        if known is None or proof.end < known.end:
            self.over[what] = proof


def check(history: History) -> Iterator[Violation]:
    targets, clocks = GuardTargets(history), clocks_of(history)
    for requests in requests_by_transaction(history).values():
        begin = begin_of(requests)
        decided = [item for item in requests if item.answer.get("decision")]
        if begin is None or not decided or not begin.arguments.get("guards"):
            continue
        first = min(decided, key=lambda item: item.end)
        if first.answer["decision"] == "commit":
            yield from _check_commit(begin, first, _earliest_commit(begin, requests), targets)
        elif first.answer.get("reason") == "guard":
            yield from _check_abort(begin, first, targets, clocks)


def _check_commit(
    begin: Operation, first: Operation, earliest: int, targets: GuardTargets
) -> Iterator[Violation]:
    for guard in begin.arguments["guards"]:
        proof = targets.over.get(guarded(guard))
        if proof is not None and proof.end < earliest:
            text = f"transaction {begin.answer['id']} committed, though its guard {guard} was gone"
            yield Violation("commit past a guard", text, evidence(begin, proof, first))
            return


def _earliest_commit(begin: Operation, requests: list[Operation]) -> int:
    """Return the time at which all requests that a commit requires had been sent."""
    sent = dict.fromkeys(begin.arguments.get("votes") or (), begin.begin)
    for item in (item for item in requests if item.may_have_run):
        if item.arguments.get("vote") == "commit":
            sent.setdefault(item.arguments["participant"], item.begin)
        elif item.kind == "transaction.commit" and begin.arguments.get("decide") != "auto":
            sent.setdefault(None, item.begin)
    needed = (*begin.arguments["participants"], None)  # None stands for the commit request
    return max(sent.get(name, begin.begin) for name in needed)


def _check_abort(
    begin: Operation, first: Operation, targets: GuardTargets, clocks: Clocks
) -> Iterator[Violation]:
    """Check an abort, if the failed guard is on a lock with its own lease."""
    guard = first.answer.get("guard") or {}
    key = guarded(guard)
    if first.end < targets.held_until(key, clocks):
        text = f"transaction {begin.answer['id']} was aborted by its guard {guard}, which held"
        yield Violation("abort past a guard", text, evidence(begin, targets.granted[key], first))


def guarded(guard: dict[str, Any]) -> Any:
    """Return the `Key` of the grant that a guard names, or its session."""
    if "lock" in guard:
        return str(guard["lock"]), int(guard["token"])
    return guard.get("session")
