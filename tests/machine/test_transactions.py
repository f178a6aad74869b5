"""Transactions: a reference model, guards on expired leases, and limits."""

from dataclasses import dataclass, field
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from raftcoord.commands import (
    AcknowledgeTransaction,
    AcquireLock,
    AnyCommand,
    BeginTransaction,
    CommitTransaction,
    Envelope,
    ForgetTransaction,
    Guard,
    JoinRing,
    ReleaseLock,
    RollbackTransaction,
    TransactionAnswer,
    VoteTransaction,
    bounds,
    encode,
)
from raftcoord.errors import Malformed, RaftcoordError
from raftcoord.machine import Machine, execution
from raftcoord.machine.transactions import transactions

NAMES = ("p", "q")
VOTES: tuple[dict[str, Any], ...] = (
    {"p": "commit"},
    {"q": "commit"},
    {"p": "commit", "q": "commit"},
    {"p": "abort"},
    {"p": "commit", "q": "abort"},
)
RETENTION = 5_000


class Told:
    """A machine that is told commands at a time."""

    def __init__(self) -> None:
        self.machine = Machine()
        self.index = 0
        self.time = 0

    def tell(self, command: AnyCommand | None) -> Any:
        """What it answers."""
        self.index += 1
        payload = b"" if command is None else encode(Envelope("", 0, 0, 0, "", command))
        return self.machine.apply(self.index, 1, self.time, payload).reply


@dataclass
class Plain:
    """Reference model of a transaction."""

    names: tuple[str, ...]
    auto: bool
    guard: int | None
    deadline: int
    votes: dict[str, str] = field(default_factory=dict)
    acked: set[str] = field(default_factory=set)
    decision: str | None = None
    forget_at: int | None = None
    given_up: bool = False

    def decide(self, decision: str, now: int) -> None:
        assert self.decision is None
        self.decision = decision
        if decision == "abort":
            self.forget_at = now + RETENTION


class Transactions(RuleBasedStateMachine):
    """Transactions compared with the model. All guards refer to one lock."""

    def __init__(self) -> None:
        super().__init__()
        self.told = Told()
        self.known: dict[int, Plain] = {}
        self.token: int | None = None

    @initialize()
    def lock(self) -> None:
        self.token = self.told.tell(AcquireLock("l", "w", ttl=86_400_000)).token

    @rule(milliseconds=st.sampled_from((1, 900, 1_000, 5_000)))
    def time_passes(self, milliseconds: int) -> None:
        self.told.time += milliseconds
        self.told.tell(None)
        now = self.told.time
        for number, plain in list(self.known.items()):
            if plain.decision is None and plain.deadline <= now:
                plain.decide("abort", now)
            elif plain.forget_at is not None and plain.forget_at <= now:
                del self.known[number]

    @rule()
    def lock_changes_hands(self) -> None:
        """Reacquire the lock, so that guards on the old token fail."""
        assert self.token is not None
        self.told.tell(ReleaseLock("l", "w", self.token))
        self.token = self.told.tell(AcquireLock("l", "w", ttl=86_400_000)).token

    @rule(
        names=st.sampled_from((("p",), ("p", "q"))),
        auto=st.booleans(),
        guarded=st.booleans(),
        votes=st.sampled_from(({}, *VOTES)),
        timeout=st.sampled_from((900, 9_000)),
    )
    def begin(
        self,
        names: tuple[str, ...],
        auto: bool,
        guarded: bool,
        votes: dict[str, Any],
        timeout: int,
    ) -> None:
        guards = (Guard(lock="l", token=self.token),) if guarded else ()
        decide: Any = "auto" if auto else "on_request"
        command = BeginTransaction(
            names, timeout, decide, votes=votes, retention=RETENTION, guards=guards
        )
        reply = self.told.tell(command)
        if not set(votes) <= set(names):
            assert reply.slug == "unknown-participant"
            return
        plain = Plain(names, auto, self.token if guarded else None, self.told.time + timeout)
        self.known[reply.id] = plain
        self._vote(plain, votes)
        assert reply.decision == plain.decision

    @rule(back=st.integers(0, 3), votes=st.sampled_from(VOTES))
    def vote(self, back: int, votes: dict[str, Any]) -> None:
        number, plain = self._some(back)
        reply = self.told.tell(VoteTransaction(number, votes))
        if plain is None:
            assert reply.slug in ("forgotten", "unknown-transaction")
        elif plain.given_up:
            self._expect(reply, plain, "transaction-decided" if "abort" in votes.values() else None)
        elif not set(votes) <= set(plain.names):
            assert reply.slug == "unknown-participant"
        elif plain.decision == "abort" and plain.acked & set(votes):
            self._expect(reply, plain, "transaction-decided")
        elif votes.items() <= plain.votes.items():
            self._expect(reply, plain, None)
        elif plain.decision is not None:
            self._expect(reply, plain, "transaction-decided")
        elif any(plain.votes.get(name, vote) != vote for name, vote in votes.items()):
            self._expect(reply, plain, "vote-conflict")
        else:
            self._vote(plain, votes)
            self._expect(reply, plain, None)

    @rule(back=st.integers(0, 3))
    def commit(self, back: int) -> None:
        number, plain = self._some(back)
        reply = self.told.tell(CommitTransaction(number))
        if plain is None:
            assert reply.slug in ("forgotten", "unknown-transaction")
        elif plain.decision is not None:
            self._expect(reply, plain, "transaction-decided" if plain.decision == "abort" else None)
        elif set(plain.votes) < set(plain.names):
            self._expect(reply, plain, "votes-missing")
        else:
            self._all_voted(plain)
            self._expect(reply, plain, None)

    @rule(back=st.integers(0, 3))
    def rollback(self, back: int) -> None:
        number, plain = self._some(back)
        reply = self.told.tell(RollbackTransaction(number))
        if plain is None:
            assert reply.slug in ("forgotten", "unknown-transaction")
            return
        if plain.decision is None:
            plain.decide("abort", self.told.time)
        wrong = plain.decision == "commit"
        self._expect(reply, plain, "transaction-decided" if wrong else None)

    @rule(
        back=st.integers(0, 3), name=st.sampled_from(NAMES), said=st.sampled_from((None, "commit"))
    )
    def acknowledge(self, back: int, name: str, said: Any) -> None:
        number, plain = self._some(back)
        reply = self.told.tell(AcknowledgeTransaction(number, name, said))
        if plain is None:
            assert reply.slug in ("forgotten", "unknown-transaction")
        elif plain.given_up:
            self._expect(reply, plain, None)
        elif name not in plain.names:
            assert reply.slug == "unknown-participant"
        elif plain.decision is None:
            assert reply.slug == "transaction-open"
        elif said not in (None, plain.decision):
            self._expect(reply, plain, "transaction-decided")
        else:
            plain.acked.add(name)
            if plain.acked == set(plain.names) and plain.forget_at is None:
                plain.forget_at = self.told.time + RETENTION
            self._expect(reply, plain, None)

    @rule(back=st.integers(0, 3))
    def give_up(self, back: int) -> None:
        """Forget a transaction, as an operator would."""
        number, plain = self._some(back)
        reply = self.told.tell(ForgetTransaction(number))
        if plain is None:
            assert reply.slug in ("forgotten", "unknown-transaction")
        elif plain.decision is None:
            assert reply.slug == "transaction-open"
        else:
            plain.given_up |= plain.forget_at is None
            self._expect(reply, plain, None)

    @invariant()
    def the_tables_say_the_same(self) -> None:
        """Compare the set of transactions, their decisions and their votes."""
        machine = self.told.machine
        assert set(machine.transactions.table.rows) == set(self.known)
        for number, plain in self.known.items():
            view = machine.transactions.get(number)
            assert view.decision == plain.decision
            if not plain.given_up:
                shown = {name: item.vote for name, item in view.participants.items() if item.vote}
                assert shown == plain.votes
                assert {name for name, item in view.participants.items() if item.acked} == (
                    plain.acked
                )

    def _some(self, back: int) -> tuple[int, Plain | None]:
        number = self.told.machine._store.counters.get("transaction", 0) + 1 - back
        return number, self.known.get(number)

    def _vote(self, plain: Plain, votes: dict[str, str]) -> None:
        plain.votes.update(votes)
        if "abort" in votes.values():
            plain.decide("abort", self.told.time)
        elif votes and plain.auto and set(plain.votes) == set(plain.names):
            self._all_voted(plain)

    def _all_voted(self, plain: Plain) -> None:
        holds = plain.guard in (None, self.token)
        plain.decide("commit" if holds else "abort", self.told.time)

    def _expect(self, reply: Any, plain: Plain, slug: str | None) -> None:
        if slug is None:
            assert isinstance(reply, TransactionAnswer), reply
            assert reply.decision == plain.decision
        else:
            assert isinstance(reply, RaftcoordError), reply
            assert reply.slug == slug


TestTransactions = Transactions.TestCase
TestTransactions.settings = settings(
    max_examples=40,
    stateful_step_count=40,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)


def test_a_lease_that_is_over_guards_nothing_before_it_is_collected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(execution, "EXPIRIES_PER_ENTRY", 1)
    told = Told()
    told.tell(AcquireLock("other", "w", ttl=999))
    token = told.tell(AcquireLock("l", "w", ttl=1_000)).token
    guards = (Guard(lock="l", token=token),)
    told.tell(BeginTransaction(("p",), 9_000, votes={"p": "commit"}, guards=guards))
    told.time = 2_000
    reply = told.tell(CommitTransaction(1))
    assert token in told.machine.locks.grants.table.rows, "it was to be there still"
    assert (reply.decision, reply.reason, reply.guard) == ("abort", "guard", guards[0])


def test_what_is_not_finished_is_found_among_any_number() -> None:
    told = Told()
    for number in range(1, 3 * transactions.MAX_SCANNED):
        vote: Any = "abort" if number % 1_500 else "commit"
        told.tell(BeginTransaction(("p",), 9_000, "auto", votes={"p": vote}))
    told.tell(BeginTransaction(("p",), 9_000))
    table = told.machine.transactions
    committed = [1_500, 3_000, 4_500]
    assert [view.id for view in table.page("committed")[0]] == committed
    assert [view.id for view in table.page("committed", after=1_500)[0]] == committed[1:]
    assert [view.id for view in table.page("open")[0]] == [3 * transactions.MAX_SCANNED]
    told.tell(AcknowledgeTransaction(3_000, "p"))
    assert [view.id for view in table.page("committed")[0]] == [1_500, 4_500]
    found, after = table.page("finished")
    assert (found, after) == ([], transactions.MAX_SCANNED), "others are looked at by parts"


def test_as_many_commits_are_given_up_as_marks_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "FORGOTTEN_COMMITS", 1)
    told = Told()
    for _ in range(2):
        told.tell(BeginTransaction(("p",), 9_000, "auto", votes={"p": "commit"}))
    assert told.tell(ForgetTransaction(1)).reason == "forgotten"
    refused = told.tell(ForgetTransaction(2))
    assert refused.slug == "limit-reached"
    assert (refused.fields["field"], refused.fields["limit"]) == ("marks", 1)
    assert told.machine.transactions.get(2).state == "committed"


def test_a_page_ends_after_many_participants() -> None:
    """A thousand transactions with 64 callback URLs each would make a 64 MB response."""
    told = Told()
    names = tuple([f"p{number}" for number in range(bounds.PARTICIPANTS)])
    for _ in range(100):
        told.tell(BeginTransaction(names, 60_000))
    table, after = told.machine.transactions, None
    pages: list[list[int]] = []
    while not pages or after is not None:
        found, after = table.page(after=after, limit=1_000)
        pages.append([view.id for view in found])
    assert max(map(len, pages)) == 32
    assert [number for page in pages for number in page] == list(range(1, 101))


def test_keys_of_few_rings_are_guarded() -> None:
    """Computing the points of 64 large rings in one entry would block every node for ten
    seconds."""
    told = Told()
    for number in range(bounds.GUARDED_RINGS + 1):
        told.tell(JoinRing(f"r{number}", "a"))
    guards = [Guard(ring=f"r{number}", key="k", member="a") for number in range(5)]
    assert isinstance(told.tell(BeginTransaction(("p",), 9_000, guards=tuple(guards))), Malformed)
    few = (*guards[:4], Guard(ring="r0", key="other", member="a"), Guard(ring="r4", version=1))
    assert isinstance(told.tell(BeginTransaction(("p",), 9_000, guards=few)), TransactionAnswer)
