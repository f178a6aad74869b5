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
    BeginTransaction,
    CommitTransaction,
    ForgetTransaction,
    Guard,
    JoinRing,
    ReleaseLock,
    RollbackTransaction,
    TransactionAnswer,
    TransactionBounds,
    VoteTransaction,
)
from raftcoord.errors import Malformed, RaftcoordError
from raftcoord.machine import execution
from raftcoord.machine.transactions import listing
from tests.machine.helpers import Driver

NAMES = ("p", "q")
VOTES: tuple[dict[str, Any], ...] = (
    {"p": "commit"},
    {"q": "commit"},
    {"p": "commit", "q": "commit"},
    {"p": "abort"},
    {"p": "commit", "q": "abort"},
)
RETENTION = 5_000


@dataclass
class Model:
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
        self.driver = Driver()
        self.known: dict[int, Model] = {}
        self.token: int | None = None

    @initialize()
    def lock(self) -> None:
        self.token = self.driver.do(AcquireLock("l", "w", ttl=86_400_000)).token

    @rule(milliseconds=st.sampled_from((1, 900, 1_000, 5_000)))
    def time_passes(self, milliseconds: int) -> None:
        self.driver.time += milliseconds
        self.driver.tick()
        now = self.driver.time
        for number, model in list(self.known.items()):
            if model.decision is None and model.deadline <= now:
                model.decide("abort", now)
            elif model.forget_at is not None and model.forget_at <= now:
                del self.known[number]

    @rule()
    def lock_changes_hands(self) -> None:
        """Reacquire the lock, so that guards on the old token fail."""
        assert self.token is not None
        self.driver.do(ReleaseLock("l", "w", self.token))
        self.token = self.driver.do(AcquireLock("l", "w", ttl=86_400_000)).token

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
        reply = self.driver.do(command)
        if not set(votes) <= set(names):
            assert reply.slug == "unknown-participant"
            return
        model = Model(names, auto, self.token if guarded else None, self.driver.time + timeout)
        self.known[reply.id] = model
        self._vote(model, votes)
        assert reply.decision == model.decision

    @rule(back=st.integers(0, 3), votes=st.sampled_from(VOTES))
    def vote(self, back: int, votes: dict[str, Any]) -> None:
        number, model = self._some(back)
        reply = self.driver.do(VoteTransaction(number, votes))
        if model is None:
            assert reply.slug in ("forgotten", "unknown-transaction")
        elif model.given_up:
            self._expect(reply, model, "transaction-decided" if "abort" in votes.values() else None)
        elif not set(votes) <= set(model.names):
            assert reply.slug == "unknown-participant"
        elif model.decision == "abort" and model.acked & set(votes):
            self._expect(reply, model, "transaction-decided")
        elif votes.items() <= model.votes.items():
            self._expect(reply, model, None)
        elif model.decision is not None:
            self._expect(reply, model, "transaction-decided")
        elif any(model.votes.get(name, vote) != vote for name, vote in votes.items()):
            self._expect(reply, model, "vote-conflict")
        else:
            self._vote(model, votes)
            self._expect(reply, model, None)

    @rule(back=st.integers(0, 3))
    def commit(self, back: int) -> None:
        number, model = self._some(back)
        reply = self.driver.do(CommitTransaction(number))
        if model is None:
            assert reply.slug in ("forgotten", "unknown-transaction")
        elif model.decision is not None:
            self._expect(reply, model, "transaction-decided" if model.decision == "abort" else None)
        elif set(model.votes) < set(model.names):
            self._expect(reply, model, "votes-missing")
        else:
            self._all_voted(model)
            self._expect(reply, model, None)

    @rule(back=st.integers(0, 3))
    def rollback(self, back: int) -> None:
        number, model = self._some(back)
        reply = self.driver.do(RollbackTransaction(number))
        if model is None:
            assert reply.slug in ("forgotten", "unknown-transaction")
            return
        if model.decision is None:
            model.decide("abort", self.driver.time)
        wrong = model.decision == "commit"
        self._expect(reply, model, "transaction-decided" if wrong else None)

    @rule(
        back=st.integers(0, 3),
        name=st.sampled_from(NAMES),
        decision=st.sampled_from((None, "commit")),
    )
    def acknowledge(self, back: int, name: str, decision: Any) -> None:
        number, model = self._some(back)
        reply = self.driver.do(AcknowledgeTransaction(number, name, decision))
        if model is None:
            assert reply.slug in ("forgotten", "unknown-transaction")
        elif model.given_up:
            self._expect(reply, model, None)
        elif name not in model.names:
            assert reply.slug == "unknown-participant"
        elif model.decision is None:
            assert reply.slug == "transaction-open"
        elif decision not in (None, model.decision):
            self._expect(reply, model, "transaction-decided")
        else:
            model.acked.add(name)
            if model.acked == set(model.names) and model.forget_at is None:
                model.forget_at = self.driver.time + RETENTION
            self._expect(reply, model, None)

    @rule(back=st.integers(0, 3))
    def give_up(self, back: int) -> None:
        """Forget a transaction, as an operator would."""
        number, model = self._some(back)
        reply = self.driver.do(ForgetTransaction(number))
        if model is None:
            assert reply.slug in ("forgotten", "unknown-transaction")
        elif model.decision is None:
            assert reply.slug == "transaction-open"
        else:
            model.given_up |= model.forget_at is None
            self._expect(reply, model, None)

    @invariant()
    def state_matches_model(self) -> None:
        """Compare the set of transactions, their decisions and their votes."""
        machine = self.driver.machine
        assert set(machine.transactions.table.rows) == set(self.known)
        for number, model in self.known.items():
            view = machine.transactions.get(number)
            assert view.decision == model.decision
            if not model.given_up:
                shown = {name: item.vote for name, item in view.participants.items() if item.vote}
                assert shown == model.votes
                assert {name for name, item in view.participants.items() if item.acked} == (
                    model.acked
                )

    def _some(self, back: int) -> tuple[int, Model | None]:
        number = self.driver.machine._store.counters.get("transaction", 0) + 1 - back
        return number, self.known.get(number)

    def _vote(self, model: Model, votes: dict[str, str]) -> None:
        model.votes.update(votes)
        if "abort" in votes.values():
            model.decide("abort", self.driver.time)
        elif votes and model.auto and set(model.votes) == set(model.names):
            self._all_voted(model)

    def _all_voted(self, model: Model) -> None:
        holds = model.guard in (None, self.token)
        model.decide("commit" if holds else "abort", self.driver.time)

    def _expect(self, reply: Any, model: Model, slug: str | None) -> None:
        if slug is None:
            assert isinstance(reply, TransactionAnswer), reply
            assert reply.decision == model.decision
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


def test_expired_lease_fails_its_guard_before_collection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(execution, "EXPIRIES_PER_ENTRY", 1)
    driver = Driver()
    driver.do(AcquireLock("other", "w", ttl=999))
    token = driver.do(AcquireLock("l", "w", ttl=1_000)).token
    guards = (Guard(lock="l", token=token),)
    driver.do(BeginTransaction(("p",), 9_000, votes={"p": "commit"}, guards=guards))
    driver.time = 2_000
    reply = driver.do(CommitTransaction(1))
    assert token in driver.machine.locks.grants.table.rows, "the grant is not collected yet"
    assert (reply.decision, reply.reason, reply.guard) == ("abort", "guard", guards[0])


def test_unfinished_transactions_are_indexed() -> None:
    driver = Driver()
    for number in range(1, 3 * listing.MAX_SCANNED):
        vote: Any = "abort" if number % 1_500 else "commit"
        driver.do(BeginTransaction(("p",), 9_000, "auto", votes={"p": vote}))
    driver.do(BeginTransaction(("p",), 9_000))
    table = driver.machine.transactions
    committed = [1_500, 3_000, 4_500]
    assert [view.id for view in listing.page(table, "committed")[0]] == committed
    assert [view.id for view in listing.page(table, "committed", after=1_500)[0]] == committed[1:]
    assert [view.id for view in listing.page(table, "open")[0]] == [3 * listing.MAX_SCANNED]
    driver.do(AcknowledgeTransaction(3_000, "p"))
    assert [view.id for view in listing.page(table, "committed")[0]] == [1_500, 4_500]
    found, after = listing.page(table, "finished")
    assert (found, after) == ([], listing.MAX_SCANNED), "other states are scanned in pages"


def test_forgotten_commits_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TransactionBounds, "FORGOTTEN_COMMITS", 1)
    driver = Driver()
    for _ in range(2):
        driver.do(BeginTransaction(("p",), 9_000, "auto", votes={"p": "commit"}))
    assert driver.do(ForgetTransaction(1)).reason == "forgotten"
    refused = driver.do(ForgetTransaction(2))
    assert refused.slug == "limit-reached"
    assert (refused.fields["field"], refused.fields["limit"]) == ("marks", 1)
    assert driver.machine.transactions.get(2).state == "committed"


def test_a_page_ends_after_many_participants() -> None:
    """A thousand transactions with 64 callback URLs each would make a 64 MB response."""
    driver = Driver()
    names = tuple([f"p{number}" for number in range(TransactionBounds.PARTICIPANTS)])
    for _ in range(100):
        driver.do(BeginTransaction(names, 60_000))
    table, after = driver.machine.transactions, None
    pages: list[list[int]] = []
    while not pages or after is not None:
        found, after = listing.page(table, after=after, limit=1_000)
        pages.append([view.id for view in found])
    assert max(map(len, pages)) == 32
    assert [number for page in pages for number in page] == list(range(1, 101))


def test_guarded_rings_are_limited() -> None:
    """Computing the points of 64 large rings in one entry would block every node for ten
    seconds."""
    driver = Driver()
    for number in range(TransactionBounds.GUARDED_RINGS + 1):
        driver.do(JoinRing(f"r{number}", "a"))
    guards = [Guard(ring=f"r{number}", key="k", member="a") for number in range(5)]
    assert isinstance(driver.do(BeginTransaction(("p",), 9_000, guards=tuple(guards))), Malformed)
    few = (*guards[:4], Guard(ring="r0", key="other", member="a"), Guard(ring="r4", version=1))
    assert isinstance(driver.do(BeginTransaction(("p",), 9_000, guards=few)), TransactionAnswer)
