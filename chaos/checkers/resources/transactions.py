"""Transaction checks that do not need to know the participants.

Ids increase, there is one decision, and votes and acknowledgements are neither lost nor invented.
Unlike the linearizability search, this covers transactions with an unacknowledged begin.
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from dataclasses import dataclass, field
from itertools import product

from chaos.checkers.common.cache import per_history
from chaos.checkers.common.order import Observation, decreases, repeats
from chaos.checkers.common.responses import (
    TransactionView,
    transaction_id,
    transaction_views,
)
from chaos.checkers.violation import Violation, evidence, first_of
from chaos.history import History, Operation


@dataclass(slots=True)
class TransactionOps:
    """Operations on one transaction.

    Args:
        begun: its begin, if acknowledged.
        votes: each participant's requests, with the vote that they carry.
    """

    id: int
    begun: Operation | None = None
    votes: dict[str, list[tuple[Operation, str]]] = field(default_factory=dict)
    commits: list[Operation] = field(default_factory=list)
    acks: list[Operation] = field(default_factory=list)
    seen: list[TransactionView] = field(default_factory=list)

    def decided(self) -> list[TransactionView]:
        """Return the observations that include a decision."""
        return [observation for observation in self.seen if observation.decision is not None]

    def sent_votes(self, vote: str) -> dict[str, list[Operation]]:
        """Return each participant's requests with this vote that may have been executed."""
        found: dict[str, list[Operation]] = {}
        for name, requests in self.votes.items():
            sent = [item for item, sent_vote in requests if sent_vote == vote and item.may_have_run]
            if sent:
                found[name] = sent
        return found


@per_history
def transactions_of(history: History) -> dict[int, TransactionOps]:
    """Group the transaction operations by id."""
    found: dict[int, TransactionOps] = {}
    for item in history.operations:
        for observation in transaction_views(item):
            found.setdefault(observation.id, TransactionOps(observation.id)).seen.append(
                observation
            )
        number = transaction_id(item) if item.kind.startswith("transaction.") else None
        if number is None:
            continue
        txn = found.setdefault(number, TransactionOps(number))
        match item.kind:
            case "transaction.begin" if item.ok:
                txn.begun = txn.begun or item
                for name, vote in (item.arguments.get("votes") or {}).items():
                    txn.votes.setdefault(str(name), []).append((item, str(vote)))
            case "transaction.vote":
                name, vote = str(item.arguments["participant"]), str(item.arguments["vote"])
                txn.votes.setdefault(name, []).append((item, vote))
            case "transaction.commit":
                txn.commits.append(item)
            case "transaction.ack":
                txn.acks.append(item)
    return found


def check(history: History) -> Iterator[Violation]:
    begun = [
        Observation(item, number, created=True)
        for item in history.of("transaction.begin")
        if item.ok and (number := transaction_id(item)) is not None
    ]
    for first, second in repeats(begun):
        text = f"transaction id {first.number} was assigned twice"
        yield Violation(
            "transaction id repeated", text, evidence(first.operation, second.operation)
        )
    for earlier, later in decreases(begun):
        text = f"transaction id {later.number} was assigned after {earlier.number}"
        yield Violation(
            "transaction ids decrease", text, evidence(earlier.operation, later.operation)
        )
    unacked = {
        (str(name), str(vote))
        for item in history.of("transaction.begin")
        if item.may_have_run and not item.ok
        for name, vote in (item.arguments.get("votes") or {}).items()
    }
    # The history lacks the votes that the leader requests. The simulation's judges check those.
    for item in history.of("saga.begin"):
        unacked.update(product(item.arguments["participants"], ("commit", "abort")))
    for txn in transactions_of(history).values():
        yield from _one_decision(txn)
        yield from _votes_kept(txn, frozenset() if txn.begun else unacked)
        yield from _acks_kept(txn)


def _one_decision(txn: TransactionOps) -> Iterator[Violation]:
    decided = sorted(txn.decided(), key=lambda observation: observation.operation.end)
    if not decided:
        return
    first = decided[0]
    for observation in decided:
        if observation.decision != first.decision:
            text = f"transaction {txn.id} was decided {first.decision} and {observation.decision}"
            yield Violation("two decisions", text, evidence(first.operation, observation.operation))
            return
    for observation in txn.seen:
        if observation.state == "open" and first.operation.end < observation.operation.begin:
            text = f"transaction {txn.id} was open again after its decision ({first.decision})"
            yield Violation("decision lost", text, evidence(first.operation, observation.operation))
            return


def _votes_kept(txn: TransactionOps, unacked: Set[tuple[str, str]]) -> Iterator[Violation]:
    """Check votes. `unacked` holds those sent with a begin that never returned an id."""
    for name, requests in txn.votes.items():
        kept = [(item, vote) for item, vote in requests if item.ok]
        first = first_of(item for item, _ in kept)
        if len({vote for _, vote in kept}) > 1:
            text = f"{name} voted commit and abort in transaction {txn.id}, both acknowledged"
            yield Violation("vote changed", text, evidence(*(item for item, _ in kept[:4])))
        elif first is not None:
            yield from _vote_seen(txn, name, kept[0][1], first)
    for observation in txn.seen:
        for name, vote in (observation.votes or {}).items():
            requests = txn.votes.get(name, [])
            given = any(
                sent_vote == vote and item.may_have_run and item.begin <= observation.operation.end
                for item, sent_vote in requests
            )
            if vote is not None and not given and (name, vote) not in unacked:
                text = f"{name} never voted {vote} in transaction {txn.id}, but is shown to have"
                yield Violation("vote from nowhere", text, evidence(observation.operation))


def _vote_seen(txn: TransactionOps, name: str, vote: str, first: Operation) -> Iterator[Violation]:
    for observation in txn.seen:
        if observation.operation.begin <= first.end:
            continue
        shows = (observation.votes or {}).get(name, vote)
        if name in observation.missing or shows != vote:
            text = f"transaction {txn.id} shows {name}'s vote as {shows}, {vote} was acknowledged"
            if name in observation.missing:
                text = f"transaction {txn.id} misses {name}'s vote, {vote} was acknowledged"
            yield Violation("vote lost", text, evidence(first, observation.operation))
            return


def _acks_kept(txn: TransactionOps) -> Iterator[Violation]:
    for item in txn.acks:
        name = str(item.arguments["participant"])
        for observation in txn.seen:
            shows = observation.votes is not None and name not in observation.acked
            if item.ok and shows and item.end < observation.operation.begin:
                text = f"transaction {txn.id} lost the acknowledgement of {name}"
                yield Violation("acknowledgement lost", text, evidence(item, observation.operation))
                break
