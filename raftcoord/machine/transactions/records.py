"""Stored records of transactions."""

from collections.abc import Container
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from raftcoord.commands import (
    Ask,
    BeginTransaction,
    Decide,
    Guard,
    Meta,
    TransactionAnswer,
    TransactionBounds,
    TransactionState,
    Vote,
    name_of_key,
)
from raftcoord.commands.refusals import refuse
from raftcoord.errors import Malformed, UnknownParticipant
from raftcoord.machine.store.tables import Record
from raftcoord.shared.saga_hooks import GATE
from raftcoord.shared.saga_keys import saga_prefix

NO_DEADLINE: Final = 1 << 52
"""Deadline of a transaction without a timeout. That of a queued run is this plus its timeout."""
_NAME: Final = attrgetter("name")
_HAS_ACKED: Final = attrgetter("acked")


class Participant(Record, frozen=True):
    """Vote and acknowledgement of one participant."""

    name: str
    vote: Vote | None
    acked: bool


class Named(Record, frozen=True):
    """Key and value of a transaction of the simple protocol."""

    key: str
    value: str


class Lost(Record, frozen=True):
    """Range of transaction ids with unknown outcomes, after a restore from a backup.

    Args:
        last: last id of the range.
        cluster: the original cluster, which issued these ids or may have.
        key: the caller's key, for a single transaction that was open at the backup.
        named: likewise, its key and value in the simple protocol.
    """

    last: int
    cluster: str
    key: str | None = None
    named: Named | None = None


class Transaction(Record, frozen=True):
    """A transaction. `deadline` and `forget_at` are in cluster time, `retention` in ms.

    Args:
        mark: the stored form of `is_bare`. Read that property, or its two cases `forgotten` and
            `shrunk`.
        failed: the guard that failed at commit.
        key: caller-defined name.
    """

    participants: tuple[Participant, ...]
    decide: Decide
    session: int | None
    meta: Meta | None
    deadline: int
    retention: int
    named: Named | None
    decision: Vote | None = None
    reason: str | None = None
    forget_at: int | None = None
    mark: bool = False
    guards: tuple[Guard, ...] = ()
    failed: Guard | None = None
    key: str | None = None

    @property
    def state(self) -> TransactionState:
        """open → committed | aborted → finished."""
        if self.decision is None:
            return "open"
        if all(map(_HAS_ACKED, self.participants)):
            return "finished"
        return "committed" if self.decision == "commit" else "aborted"

    @property
    def is_queued(self) -> bool:
        """Whether this is an open run whose timeout waits for its first claim."""
        return self.deadline > NO_DEADLINE and self.decision is None

    @property
    def undoing(self) -> bool:
        """Whether this is an abort that is kept until participants acknowledge it."""
        return self.decision == "abort" and self.forget_at is None

    @property
    def is_bare(self) -> bool:
        """Whether its participants are no longer known, because it is `forgotten` or `shrunk`.

        A shrunk saga still lists the participant that refused.
        """
        return self.mark

    @property
    def forgotten(self) -> bool:
        """Whether this is the permanent marker of a commit that an operator has forgotten."""
        return self.mark and self.forget_at is None

    @property
    def shrunk(self) -> bool:
        """Whether only its decision is kept until its retention ends."""
        return self.mark and self.forget_at is not None

    def answer(self, number: int) -> TransactionAnswer:
        """Return the reply to a command that leaves the transaction in this state."""
        return TransactionAnswer(number, self.state, self.decision, self.reason, self.failed)

    def object_bytes(self) -> int:
        """Return the bytes that the budget charges for names, participants and guards."""
        names = 100 * (self.key is not None) + 150 * (self.named is not None)
        return names + 100 * len(self.participants) + 150 * len(self.guards)

    def with_votes(self, votes: dict[str, Vote]) -> "Transaction":
        """Return a copy with these votes."""
        participants = [
            Participant(item.name, votes.get(item.name, item.vote), item.acked)
            for item in self.participants
        ]
        return replace(self, participants=tuple(participants))

    def with_acks(self, names: Container[str]) -> "Transaction":
        """Return a copy in which these participants have acknowledged the decision."""
        participants = [
            Participant(item.name, item.vote, item.acked or item.name in names)
            for item in self.participants
        ]
        return replace(self, participants=tuple(participants))

    def closed(self, names: Container[str]) -> bool:
        """Return whether one of these participants has acknowledged an abort."""
        if self.decision != "abort":
            return False
        return any(item.acked and item.name in names for item in self.participants)

    def names(self) -> list[str]:
        """Return the names of the participants."""
        return list(map(_NAME, self.participants))

    def has_gate(self) -> bool:
        """Return whether `saga_hooks.GATE` is a participant."""
        return GATE in map(_NAME, self.participants)

    def missing(self) -> list[str]:
        """Return the participants that have not voted."""
        return [participant.name for participant in self.participants if participant.vote is None]


class Progress(Record, frozen=True):
    """Additional state of a tracked transaction; see `progress`.

    Args:
        begun: cluster time of its start.
        nonce: distinguishes it from transactions of other clusters that have the same id.
        size: bytes that count against `TransactionBounds.TRACKED_BYTES`; 0 if it began at level 4.
        results: pairs of participant and JSON, or `DROPPED_RESULT`.
    """

    ask: Ask | None
    begun: int
    nonce: int
    size: int
    results: tuple[tuple[str, bytes], ...] = ()

    def uid(self, number: int) -> str:
        """Return an identifier that no other cluster issues, even one with the same name."""
        return f"{number}-{self.nonce:014x}"


def name_of(record: Transaction | Lost) -> str:
    """Return the name that the prefixes of rules apply to; empty if the transaction has none."""
    return name_of_key(record.key) if record.named is None else record.named.key


def new_transaction(command: BeginTransaction, time: int) -> Transaction:
    """Validate the command and return the record of a new transaction.

    Raises:
        Malformed: a field is out of range.
        UnknownParticipant: a vote or callback names an unlisted participant.
    """
    names = command.participants
    if not 1 <= len(names) <= TransactionBounds.PARTICIPANTS or len(set(names)) < len(names):
        raise refuse(Malformed, field="participants", reason="participants")
    if command.ask is None and not 0 < command.timeout <= TransactionBounds.TRANSACTION_TIMEOUT:
        raise refuse(Malformed, field="timeout", reason="timeout")
    if not 0 < command.timeout <= TransactionBounds.ASK_TIMEOUT:
        raise refuse(Malformed, field="timeout", reason="ask-timeout")
    retention = TransactionBounds.RETENTION if command.retention is None else command.retention
    if not 0 < retention <= TransactionBounds.RETENTION_MAX:
        raise refuse(Malformed, field="retention", reason="retention")
    if command.remember and command.retention is None:
        retention = TransactionBounds.REMEMBERED
    for name in (*command.votes, *command.callbacks):
        if name not in names:
            raise refuse(UnknownParticipant, participant=name, reason="begin")
    if any(len(url) > TransactionBounds.CALLBACK_URL for url in command.callbacks.values()):
        limit = TransactionBounds.CALLBACK_URL
        raise refuse(Malformed, field="callbacks", limit=limit, reason="callback-url")
    if command.queued and not _is_claimable(command):
        raise refuse(Malformed, field="queued", reason="queued")
    return Transaction(
        participants=tuple([Participant(name, None, False) for name in names]),
        decide=command.decide,
        session=command.session,
        meta=command.meta,
        deadline=(NO_DEADLINE if command.queued else time) + command.timeout,
        retention=retention,
        named=None,
        guards=command.guards,
        key=command.key,
    )


def _is_claimable(command: BeginTransaction) -> bool:
    """Return whether workers will claim a new transaction, and so start its timeout."""
    is_saga = command.ask == "in_order" and command.decide == "auto"
    return is_saga and bool(saga_prefix(command.key)) and not (command.callbacks or command.votes)
