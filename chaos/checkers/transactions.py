"""Transaction checks that do not need to know the participants.

Ids increase, there is one decision, and votes and acknowledgements are neither lost nor invented.
Unlike the linearizability search, this covers transactions with an unacknowledged begin.
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from dataclasses import dataclass, field

from chaos.checkers.facts import (
    TransactionSeen,
    transaction_id,
    transactions_seen,
)
from chaos.checkers.once import once
from chaos.checkers.order import Seen, falls, repeats
from chaos.checkers.violation import Violation, first_of, shown
from chaos.history import History, Operation


@dataclass(slots=True)
class Asked:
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
    seen: list[TransactionSeen] = field(default_factory=list)

    def decided(self) -> list[TransactionSeen]:
        """Return the observations that include a decision."""
        return [sight for sight in self.seen if sight.decision is not None]

    def sent_votes(self, vote: str) -> dict[str, list[Operation]]:
        """Return each participant's requests with this vote that may have been executed."""
        found: dict[str, list[Operation]] = {}
        for name, requests in self.votes.items():
            sent = [item for item, what in requests if what == vote and item.sent]
            if sent:
                found[name] = sent
        return found


@once
def transactions_of(history: History) -> dict[int, Asked]:
    """Group the transaction operations by id."""
    found: dict[int, Asked] = {}
    for item in history.operations:
        for sight in transactions_seen(item):
            found.setdefault(sight.id, Asked(sight.id)).seen.append(sight)
        number = transaction_id(item) if item.kind.startswith("transaction.") else None
        if number is None:
            continue
        asked = found.setdefault(number, Asked(number))
        match item.kind:
            case "transaction.begin" if item.ok:
                asked.begun = asked.begun or item
                for name, vote in (item.arguments.get("votes") or {}).items():
                    asked.votes.setdefault(str(name), []).append((item, str(vote)))
            case "transaction.vote":
                name, vote = str(item.arguments["participant"]), str(item.arguments["vote"])
                asked.votes.setdefault(name, []).append((item, vote))
            case "transaction.commit":
                asked.commits.append(item)
            case "transaction.ack":
                asked.acks.append(item)
    return found


def judge(history: History) -> Iterator[Violation]:
    begun = [
        Seen(item, number, made=True)
        for item in history.of("transaction.begin")
        if item.ok and (number := transaction_id(item)) is not None
    ]
    for first, second in repeats(begun):
        text = f"transaction id {first.number} was assigned twice"
        yield Violation("transaction id repeated", text, shown(first.operation, second.operation))
    for earlier, later in falls(begun):
        text = f"transaction id {later.number} was assigned after {earlier.number}"
        yield Violation("transaction ids decrease", text, shown(earlier.operation, later.operation))
    unheard = {
        (str(name), str(vote))
        for item in history.of("transaction.begin")
        if item.sent and not item.ok
        for name, vote in (item.arguments.get("votes") or {}).items()
    }
    for asked in transactions_of(history).values():
        yield from _one_decision(asked)
        yield from _votes_kept(asked, frozenset() if asked.begun else unheard)
        yield from _acks_kept(asked)


def _one_decision(asked: Asked) -> Iterator[Violation]:
    decided = sorted(asked.decided(), key=lambda sight: sight.operation.end)
    if not decided:
        return
    first = decided[0]
    for sight in decided:
        if sight.decision != first.decision:
            text = f"transaction {asked.id} was decided {first.decision} and {sight.decision}"
            yield Violation("two decisions", text, shown(first.operation, sight.operation))
            return
    for sight in asked.seen:
        if sight.state == "open" and first.operation.end < sight.operation.begin:
            text = f"transaction {asked.id} was open again after its decision ({first.decision})"
            yield Violation("decision lost", text, shown(first.operation, sight.operation))
            return


def _votes_kept(asked: Asked, unheard: Set[tuple[str, str]]) -> Iterator[Violation]:
    """Check votes. `unacked` holds those sent with a begin that never returned an id."""
    for name, requests in asked.votes.items():
        kept = [(item, vote) for item, vote in requests if item.ok]
        first = first_of(item for item, _ in kept)
        if len({vote for _, vote in kept}) > 1:
            text = f"{name} voted commit and abort in transaction {asked.id}, both acknowledged"
            yield Violation("vote changed", text, shown(*(item for item, _ in kept[:4])))
        elif first is not None:
            yield from _vote_seen(asked, name, kept[0][1], first)
    for sight in asked.seen:
        for name, vote in (sight.votes or {}).items():
            requests = asked.votes.get(name, [])
            given = any(
                what == vote and item.sent and item.begin <= sight.operation.end
                for item, what in requests
            )
            if vote is not None and not given and (name, vote) not in unheard:
                text = f"{name} never voted {vote} in transaction {asked.id}, but is shown to have"
                yield Violation("vote from nowhere", text, shown(sight.operation))


def _vote_seen(asked: Asked, name: str, vote: str, first: Operation) -> Iterator[Violation]:
    for sight in asked.seen:
        if sight.operation.begin <= first.end:
            continue
        shows = (sight.votes or {}).get(name, vote)
        if name in sight.missing or shows != vote:
            text = f"transaction {asked.id} shows {name}'s vote as {shows}, {vote} was acknowledged"
            if name in sight.missing:
                text = f"transaction {asked.id} misses {name}'s vote, {vote} was acknowledged"
            yield Violation("vote lost", text, shown(first, sight.operation))
            return


def _acks_kept(asked: Asked) -> Iterator[Violation]:
    for item in asked.acks:
        name = str(item.arguments["participant"])
        for sight in asked.seen:
            shows = sight.votes is not None and name not in sight.acked
            if item.ok and shows and item.end < sight.operation.begin:
                text = f"transaction {asked.id} lost the acknowledgement of {name}"
                yield Violation("acknowledgement lost", text, shown(item, sight.operation))
                break
