"""Model of a transaction: votes, one decision and acknowledgements.

An open transaction aborts spontaneously at its timeout or when its session ends. Participants with
a callback acknowledge without a request, so the model learns that from the responses.

The decision rule is from Mohan, Lindsay and Obermarck, Transaction Management in the R* Distributed
Database Management System (TODS 1986) §3.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Set
from dataclasses import replace
from itertools import product
from typing import Any, NamedTuple

from chaos.checkers.common.cache import per_history
from chaos.checkers.common.clocks import clocks_of
from chaos.checkers.common.cluster_time import ROUNDING, ElapsedTime, cluster_time
from chaos.checkers.common.responses import FORGETFUL, SHRINKING, is_stale
from chaos.checkers.linear import Objects
from chaos.checkers.linear.model import Model, Results
from chaos.checkers.resources.sessions import session_ends
from chaos.history import SECOND, History, Operation

RETENTION = 3_000 * SECOND
"""Nanoseconds for which a decision is certainly kept; the default retention is an hour."""
Vote = tuple[str, str]
"""A participant, and "commit" or "abort"."""


class Transaction(NamedTuple):
    """State of a transaction.

    Args:
        acked: the participants known to have acknowledged.
        decision: "commit", "abort", or None while open.
        bare: `forget` has deleted the participants, so no acknowledgement is awaited.
    """

    begun: bool
    votes: frozenset[Vote] = frozenset()
    acked: frozenset[str] = frozenset()
    decision: str | None = None
    reason: str | None = None
    bare: bool = False

    def vote_of(self, name: str) -> str | None:
        return next((vote for voter, vote in self.votes if voter == name), None)

    def aborted(self, reason: str) -> Transaction:
        return self._replace(decision="abort", reason=reason)

    def __str__(self) -> str:
        if not self.begun:
            return "not begun"
        reason = f" ({self.reason})" if self.reason else ""
        votes = ", ".join(f"{name}: {vote}" for name, vote in sorted(self.votes)) or "none"
        acked = ", ".join(sorted(self.acked)) or "none"
        return f"{self.decision or 'open'}{reason}, votes {votes}, acknowledgements {acked}"


@per_history
def requests_by_transaction(history: History) -> dict[int, list[Operation]]:
    """Return the requests of each transaction, in order. A listing is a read of each."""
    requests: dict[int, list[Operation]] = defaultdict(list)
    for item in history.operations:
        if not item.kind.startswith("transaction") or is_stale(item):
            continue
        if item.kind == "transactions.list":
            for shown in item.answer.get("transactions", ()):
                requests[shown["id"]].append(replace(item, kind="transaction.read", answer=shown))
        elif item.kind != "transaction.begin":
            requests[item.arguments["id"]].append(item)
        elif item.ok:
            requests[item.answer["id"]].append(item)
    return dict(requests)


def begin_of(requests: list[Operation]) -> Operation | None:
    """Return the acknowledged begin among the requests of a transaction."""
    return next((item for item in requests if item.kind == "transaction.begin"), None)


def transactions(history: History) -> Objects[Transaction]:
    """Yield each transaction."""
    unrecorded: set[Vote] = set()
    for item in history.of("transaction.begin", "saga.begin", "run.begin"):
        if item.kind != "transaction.begin":  # the judges check the votes of services and workers
            unrecorded.update(product(item.arguments["participants"], ("commit", "abort")))
        elif item.outcome == "unknown":
            unrecorded.update(item.arguments.get("votes", {}).items())
    for number, requests in requests_by_transaction(history).items():
        begin = begin_of(requests)
        model = UnknownBegin(unrecorded) if begin is None else TransactionModel(begin, history)
        yield f"transaction {number}", model, requests


def is_overdue(begin: Operation, timeout: float, item: Operation, elapsed: ElapsedTime) -> bool:
    """Return whether a transaction cannot have been undecided when `item` was executed."""
    is_open = item.answer.get("state") in ("open", "prepared")
    left = item.answer.get("expires_in", 0.0) if is_open else 0.0
    return left > timeout + ROUNDING or elapsed.expired(begin.end, timeout, item.begin, left)


class TransactionModel(Model[Transaction]):
    """The model of the transaction with this acknowledged begin.

    A guard may turn any commit into an abort here; `guards` checks that it does so correctly.
    """

    initial = Transaction(begun=False)
    rejections = frozenset(
        (
            "unknown-transaction",
            "unknown-participant",
            "forgotten",
            "transaction-decided",
            "transaction-open",
            "votes-missing",
            "vote-conflict",
        )
    )

    def __init__(self, begin: Operation, history: History) -> None:
        arguments = begin.arguments
        self._begin = begin
        self._participants = frozenset(arguments["participants"])
        self._callbacks = frozenset(arguments.get("callbacks", ()))
        self._timeout = float(arguments["timeout"])
        self._elapsed = cluster_time(history)
        self._kept_until = begin.begin + (0 if history.run.get(FORGETFUL) else RETENTION)
        self._may_shrink = bool(history.run.get(SHRINKING))
        self._expiries = {"timeout": clocks_of(history).earliest_expiry(begin.begin, self._timeout)}
        if "session" in arguments:
            self._expiries["session-gone"] = session_ends(history).earliest(arguments["session"])

    def execute(self, state: Transaction, item: Operation) -> Results[Transaction]:
        if state.decision is None and self._callbacks and item.answer.get("state") == "finished":
            return  # callbacks are sent after the decision, so they cannot be acknowledged yet
        if item.kind == "transaction.begin":
            if not state.begun:
                votes = frozenset(item.arguments.get("votes", {}).items())
                yield self._counted(Transaction(True, votes)), None
        elif not state.begun:
            yield state, "unknown-transaction"
        elif state.decision is not None:
            if item.end >= self._kept_until and state.reason != "forgotten":
                yield state, "forgotten"
            if state.bare:
                yield state, "transaction-decided" if _contradicts(item, state) else None
            else:
                yield from self._when_decided(state, item)
        elif not is_overdue(self._begin, self._timeout, item, self._elapsed):
            after, slug = self._when_open(state, item)
            yield after, slug
            if after.decision == "commit" and self._begin.arguments.get("guards"):
                rejected = item.kind == "transaction.commit"
                yield after.aborted("guard"), "transaction-decided" if rejected else None

    def _when_open(self, txn: Transaction, item: Operation) -> tuple[Transaction, str | None]:
        name = item.arguments.get("participant")
        match item.kind:
            case _ if name is not None and name not in self._participants:
                return txn, "unknown-participant"
            case "transaction.vote" if name is not None:
                vote = item.arguments["vote"]
                if txn.vote_of(name) not in (None, vote):
                    return txn, "vote-conflict"
                return self._counted(txn._replace(votes=txn.votes | {(name, vote)})), None
            case "transaction.commit":
                if self._missing(txn):
                    return txn, "votes-missing"
                return txn._replace(decision="commit"), None
            case "transaction.rollback":
                return txn.aborted("rollback"), None
            case "transaction.read":
                return txn, None
        return txn, "transaction-open"

    def _when_decided(self, txn: Transaction, item: Operation) -> Results[Transaction]:
        name = item.arguments.get("participant")
        match item.kind:
            case _ if name is not None and name not in self._participants:
                yield txn, "unknown-participant"
            case "transaction.vote":
                is_repeated = (name, item.arguments["vote"]) in txn.votes
                if is_repeated:
                    yield txn, None
                # Even a repeated vote may be rejected once its participant has rolled back.
                rolled_back = txn.decision == "abort" and name in txn.acked | self._callbacks
                if rolled_back or not is_repeated:
                    yield txn, "transaction-decided"
            case "transaction.ack" if name is not None:
                yield txn._replace(acked=txn.acked | {name}), None
            case "transaction.forget":
                yield from self._forget(txn)
            case _:
                yield txn, "transaction-decided" if _contradicts(item, txn) else None

    def _forget(self, txn: Transaction) -> Results[Transaction]:
        """Give up on a commit that awaits acknowledgements, or shrink any other transaction."""
        bare = txn._replace(acked=self._participants, bare=True)
        awaited = self._awaited(txn)
        if awaited:
            yield bare._replace(reason="forgotten"), None
        if awaited <= self._callbacks:  # callbacks may have been acknowledged unobserved
            yield bare, None
            yield txn, None  # an abort that was still being undone

    def _awaited(self, txn: Transaction) -> frozenset[str]:
        """Return the participants whose acknowledgement keeps the transaction from shrinking."""
        return self._participants - txn.acked if txn.decision == "commit" else frozenset()

    def _counted(self, txn: Transaction) -> Transaction:
        """Return the transaction with the decision that its votes imply."""
        if any(vote == "abort" for _, vote in txn.votes):
            return txn.aborted("vote")
        if self._begin.arguments.get("decide") == "auto" and not self._missing(txn):
            return txn._replace(decision="commit")
        return txn

    def _missing(self, txn: Transaction) -> frozenset[str]:
        return self._participants - {name for name, _ in txn.votes}

    def observe(self, state: Transaction, item: Operation) -> Transaction | None:
        shown = item.answer
        if item.slug == "vote-conflict":
            return state if (shown["participant"], shown["vote"]) in state.votes else None
        if item.slug == "votes-missing":
            return state if set(shown["missing"]) == self._missing(state) else None
        if "state" not in shown:
            return state
        if state.decision is not None and self._callbacks:
            acked = self._participants if shown["state"] == "finished" else _shown_acks(shown)
            state = state._replace(acked=state.acked | (self._callbacks & acked))
        return state if self._fits(state, shown) else None

    def _fits(self, txn: Transaction, shown: dict[str, Any]) -> bool:
        if shown.get("decision", txn.decision) != txn.decision:
            return False
        # Until an expired transaction is collected, each read recomputes the abort reason.
        reasons = {shown.get("reason"), txn.reason}
        if txn.decision is not None and len(reasons) > 1 and reasons != self._expiries.keys():
            return False
        if shown.get("shrunk"):
            return self._state_name(txn) in ("aborted", "finished")
        if shown["state"] != self._state_name(txn):
            return False
        if txn.bare:
            return not shown.get("participants")
        return "participants" not in shown or (
            shown["participants"].keys() == self._participants
            and _shown_votes(shown) == txn.votes
            and _shown_acks(shown) == txn.acked
        )

    def _state_name(self, txn: Transaction) -> str:
        if txn.decision is None:
            return "open"
        if txn.acked == self._participants:
            return "finished"
        return "committed" if txn.decision == "commit" else "aborted"

    def spontaneous(self, state: Transaction) -> Iterable[tuple[int, Transaction]]:
        if state.begun and state.decision is None:
            return [(earliest, state.aborted(why)) for why, earliest in self._expiries.items()]
        may_shrink = self._may_shrink and state.begun and not state.bare
        if may_shrink and self._awaited(state) <= self._callbacks:
            return [(0, state._replace(acked=self._participants, bare=True))]
        return ()

    def describe(self, state: Transaction) -> str:
        return f"{state}, timeout {self._timeout:g} s"


class UnknownBegin(Model[Transaction]):
    """The model of a saga, a prepare, or a transaction with an unacknowledged begin.

    The history does not show its participants and rules. The state holds the votes,
    acknowledgements and decision seen so far, and later responses must agree with them.

    Args:
        unrecorded: the votes that may appear without a request in the history.
    """

    initial = Transaction(begun=True)
    rejections = frozenset(
        ("transaction-decided", "transaction-open", "votes-missing", "vote-conflict")
    )

    def __init__(self, unrecorded: Set[Vote]) -> None:
        self._unrecorded = unrecorded

    def execute(self, state: Transaction, item: Operation) -> Results[Transaction]:
        yield from ((state, slug) for slug in self.rejections)
        if item.kind == "transaction.vote":
            name, vote = item.arguments["participant"], item.arguments["vote"]
            if state.vote_of(name) in (None, vote):
                yield state._replace(votes=state.votes | {(name, vote)}), None
        elif item.kind == "transaction.ack":
            yield state._replace(acked=state.acked | {item.arguments["participant"]}), None
        else:
            yield state, None

    def observe(self, state: Transaction, item: Operation) -> Transaction | None:
        shown = item.answer
        is_open = shown.get("state") == "open" or item.slug == "votes-missing"
        decision = None if is_open else shown.get("decision", state.decision)
        if state.decision not in (None, decision):
            return None
        if item.slug == "vote-conflict":
            listed, votes = {shown["participant"]}, {(shown["participant"], shown["vote"])}
        else:
            listed = {*shown.get("participants", ()), *shown.get("missing", ())}
            votes = _shown_votes(shown)
        acked = _shown_acks(shown)
        lost_votes = {vote for vote in state.votes if vote[0] in listed} - votes
        lost_acks = state.acked.intersection(shown.get("participants", ())) - acked
        if lost_votes or lost_acks or not votes - state.votes <= self._unrecorded:
            return None
        return Transaction(True, state.votes | votes, state.acked | acked, decision)

    def describe(self, state: Transaction) -> str:
        return str(state)


def _contradicts(item: Operation, txn: Transaction) -> bool:
    """Return whether a request conflicts with the decision, regardless of its participant."""
    if item.kind == "transaction.vote":
        return "abort" in (txn.decision, item.arguments["vote"])
    opposite = "transaction.rollback" if txn.decision == "commit" else "transaction.commit"
    return item.kind == opposite


def _shown_votes(shown: dict[str, Any]) -> set[Vote]:
    participants = shown.get("participants", {})
    return {(name, entry["vote"]) for name, entry in participants.items() if entry.get("vote")}


def _shown_acks(shown: dict[str, Any]) -> frozenset[str]:
    participants = shown.get("participants", {})
    return frozenset(name for name, entry in participants.items() if entry.get("acked"))
