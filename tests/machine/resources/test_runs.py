"""Claims and steps of the runs of a `Saga`, from feature level 9 on."""

from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from raftcoord import commands as c
from raftcoord.errors import (
    LimitReached,
    Malformed,
    RaftcoordError,
    SessionGone,
    TransactionDecided,
)
from raftcoord.machine.transactions.views import TransactionView
from raftcoord.shared.saga_hooks import ON_ABORT, ON_COMMIT
from tests.machine.helpers import check_indexes, copy_of, packed
from tests.machine.resources.helpers import HOUR, MIB, Cluster, Sagas
from tests.machine.resources.tracked_helpers import VOTES
from tests.seeds import seeds

PREFIX = "steps/order/"
CANCEL, SHIP = f"{ON_ABORT}cancel", f"{ON_COMMIT}ship"
NO_RUN = c.RunClaimed()


class Runs(Cluster):
    """A cluster with one session, whose holders send the commands."""

    def __init__(self) -> None:
        super().__init__()
        self.do(c.RaiseLevel(c.RUN_CLAIMS))
        self.session = self.call(c.OpenSession(HOUR)).id

    def call(self, command, identity="", key=None):
        reply = super().call(command, identity, key)
        assert not self.machine.alarms
        return reply

    def begin(self, *steps: str, prefix: str = PREFIX, timeout: int = HOUR, **fields: Any) -> int:
        key = f"{prefix}{next(self._names)}"
        begin = c.BeginTransaction(steps, timeout, "auto", key=key, ask="in_order", **fields)
        return self.call(begin).id

    def take(self, number: int = 0, owner: str = "w", **fields: Any) -> Any:
        return self.call(c.ClaimRun(PREFIX, self.session, owner, number, **fields))

    def step(self, run: c.RunClaimed, name: str, owner: str = "w", **fields: Any) -> Any:
        fields = fields if "decision" in fields else {"vote": "commit", **fields}
        reply = self.call(c.StepRun(PREFIX, self.session, owner, run.token, run.id, name, **fields))
        check_indexes(self.machine)
        return reply

    def view(self, number: int) -> TransactionView:
        return self.machine.transactions.get(number)

    def pending(self, number: int) -> list[str]:
        return [name for name, one in self.view(number).participants.items() if not one.acked]

    def locked(self) -> list[int]:
        names = self.machine.locks.table.rows
        return sorted(int(name.removeprefix(PREFIX)) for name in names if name.startswith(PREFIX))


@pytest.fixture
def runs() -> Runs:
    return Runs()


def test_run_has_one_holder_and_holder_has_one_run(runs: Runs) -> None:
    first, second = runs.begin("a"), runs.begin("a")
    assert runs.take() == NO_RUN
    run = runs.take(first, meta={"host": "h"})
    assert runs.machine.locks.first_grant(f"{PREFIX}{first}")[0] == run.token
    assert runs.machine.locks.first_grant(f"{PREFIX}{first}")[1].meta == {"host": "h"}
    assert [runs.take(first), runs.take(second), runs.take()] == [run] * 3
    assert runs.take(first, "other") == NO_RUN
    assert runs.take(0, "other", key=runs.view(second).key).id == second


def test_claim_gets_only_an_unfinished_run_of_its_saga(runs: Runs) -> None:
    foreign, finished, forgotten = runs.begin("a", prefix="steps/x/"), *map(runs.begin, "aa")
    runs.step(runs.take(finished), "a")
    runs.call(c.VoteTransaction(forgotten, {"a": "commit"}))
    runs.call(c.ForgetTransaction(forgotten))
    assert [runs.take(one) for one in (foreign, finished, forgotten, forgotten + 1)] == [NO_RUN] * 4
    assert runs.take(key=runs.view(foreign).key) == runs.take(key=f"{PREFIX}none") == NO_RUN
    assert runs.locked() == []


@pytest.mark.parametrize("exists", [True, False])
def test_lock_with_the_id_of_another_transaction_is_no_run(runs: Runs, exists: bool) -> None:
    """The response to a claim shows the transaction, which the caller may have no right to read."""
    own, foreign = runs.begin("a"), runs.begin("a", prefix="secret/")
    runs.call(c.AcquireLock(f"{PREFIX}{foreign + (not exists)}", "w", runs.session))
    assert runs.take() == NO_RUN
    assert runs.take(own).id == own


def test_last_vote_finishes_the_run_and_claims_the_next(runs: Runs) -> None:
    run, following = runs.take(runs.begin("a", "b")), runs.begin("a")
    first = runs.step(run, "a", result=b"1", next=following)
    assert (first.answer.state, first.exact, first.next) == ("open", True, None)
    assert runs.locked() == [run.id]
    last = runs.step(run, "b", next=following)
    assert (last.answer.state, last.exact, last.next.id) == ("finished", True, following)
    assert runs.locked() == [following]
    assert runs.view(run.id).participants["a"].result == b"1"


def test_repeated_step_returns_the_same_next_run(runs: Runs) -> None:
    run, following, third = runs.take(runs.begin("a")), runs.begin("a"), runs.begin("a")
    first, again = runs.step(run, "a", next=following), runs.step(run, "a", next=third)
    assert (again.answer, again.exact, again.next) == (first.answer, False, first.next)
    assert runs.locked() == [following]


def test_late_duplicate_of_a_step_claims_nothing(runs: Runs) -> None:
    run, following = runs.take(runs.begin("a")), runs.begin("a")
    assert runs.step(run, "a").next == NO_RUN
    assert runs.step(run, "a", next=following).next == NO_RUN
    assert runs.locked() == []


def test_vote_is_exact_only_for_the_current_step(runs: Runs) -> None:
    run = runs.take(runs.begin("a", "b", "c", "d"))
    assert [runs.step(run, name).exact for name in "aacb"] == [True, False, False, True]


def test_dropped_result_is_not_exact(runs: Runs) -> None:
    run = runs.take(runs.begin("a", "b", "c"))
    assert not runs.step(run, "a", result=c.DROPPED_RESULT).exact
    while runs.machine.budget.used < 2 * MIB:
        runs.claim("ballast")
    runs.call(c.SetBudget({"memory": MIB}))
    assert not runs.step(run, "b", result=b"1").exact
    assert runs.view(run.id).participants["b"].result == c.DROPPED_RESULT


def test_commit_with_hooks_takes_one_further_step(runs: Runs) -> None:
    run, following = runs.take(runs.begin(CANCEL, "a", SHIP)), runs.begin(CANCEL, "a")
    assert runs.view(run.id).participants[CANCEL].vote == "commit"
    voted = runs.step(run, "a", next=following)
    assert (voted.answer.state, voted.next, runs.pending(run.id)) == ("committed", None, [SHIP])
    acked = runs.step(run, SHIP, decision="commit", next=following)
    assert (acked.answer.state, acked.next.id) == ("finished", following)
    assert runs.view(following).participants[CANCEL].vote == "commit"


def test_abort_keeps_the_lock_until_the_last_undo_and_its_hook(runs: Runs) -> None:
    run = runs.take(runs.begin(CANCEL, "a", "b", SHIP))
    runs.step(run, "a")
    refused = runs.step(run, "b", vote="abort")
    assert (refused.answer.decision, refused.exact, refused.next) == ("abort", False, None)
    assert isinstance(runs.step(run, "a", decision="commit"), TransactionDecided)
    assert runs.pending(run.id) == [CANCEL, "a", "b"]
    ends = [runs.step(run, name, decision="abort").next for name in ("b", "a", CANCEL)]
    assert (ends, runs.locked()) == ([None, None, NO_RUN], [])


def test_vote_counts_after_the_lock_is_lost_but_spares_the_new_holder(runs: Runs) -> None:
    run, following = runs.take(runs.begin("a")), runs.begin("a")
    runs.call(c.ForceRelease(f"{PREFIX}{run.id}"))
    rival = runs.take(run.id, "rival")
    for claimed in (run, rival):
        late = runs.step(claimed, "a", next=following)
        assert (late.answer.state, late.next, runs.locked()) == ("finished", NO_RUN, [run.id])
    assert runs.step(rival, "a", "rival", next=following).next.id == following


def test_token_of_another_lock_releases_nothing(runs: Runs) -> None:
    number = runs.begin("a")
    token = runs.call(c.AcquireLock("other", "w", runs.session)).token
    runs.step(c.RunClaimed(number, token), "a")
    assert runs.machine.locks.first_grant("other") is not None


def test_ended_session_claims_nothing_but_its_vote_counts(runs: Runs) -> None:
    run, following = runs.take(runs.begin("a")), runs.begin("a")
    runs.call(c.CloseSession(runs.session))
    assert isinstance(runs.take(following), SessionGone)
    late = runs.step(run, "a", next=following)
    assert (late.answer.state, late.next, runs.locked()) == ("finished", NO_RUN, [])


def test_vote_after_the_timeout_is_rejected_and_keeps_the_lock_for_the_undo(runs: Runs) -> None:
    run, following = runs.take(runs.begin("a", timeout=1_000)), runs.begin("a")
    runs.time += 5_000
    assert isinstance(runs.step(run, "a", next=following), TransactionDecided)
    assert (runs.view(run.id).reason, runs.locked()) == ("timeout", [run.id])
    assert runs.step(run, "a", decision="abort", next=following).next.id == following


@pytest.mark.parametrize("holds", [True, False])
def test_last_vote_checks_the_guards(runs: Runs, holds: bool) -> None:
    runs.call(c.JoinRing("r", "m"))
    run = runs.take(runs.begin("a", guards=(c.Guard(ring="r", key="k", member="m"),)))
    runs.machine = copy_of(runs.machine)  # has not built the ring
    if not holds:
        runs.call(c.LeaveRing("r", "m"))
    answer = runs.step(run, "a").answer
    expected = ("commit", None, []) if holds else ("abort", "guard", [run.id])
    assert (answer.decision, answer.reason, runs.locked()) == expected


def test_step_of_a_forgotten_run_releases_it(runs: Runs) -> None:
    run = runs.take(runs.begin("a", SHIP))
    runs.step(run, "a")
    runs.call(c.ForgetTransaction(run.id))
    assert runs.step(run, SHIP, decision="commit").next == NO_RUN
    assert runs.locked() == []


def test_step_for_a_run_of_another_saga_is_rejected(runs: Runs) -> None:
    foreign = runs.begin("a", prefix="steps/x/")
    reply = runs.step(c.RunClaimed(foreign, 1), "a")
    assert (type(reply), reply.fields["reason"]) == (Malformed, "other-saga")
    assert runs.view(foreign).decision is None


@pytest.mark.parametrize("is_repeated", [False, True])
def test_cancel_releases_the_run_unless_a_repeat_has_got_it(runs: Runs, is_repeated: bool) -> None:
    number = runs.take(runs.begin("a")).id
    cancel = c.CancelAcquire(f"{PREFIX}{number}", "w", "n1", 1, runs.machine.applied, runs.session)
    if is_repeated:
        runs.take()
    runs.call(cancel)
    assert runs.locked() == [number] * is_repeated


def test_restored_machine_knows_the_run_of_each_holder(runs: Runs) -> None:
    run, following = runs.take(runs.begin("a")), runs.begin("a")
    states = []
    for runs.machine in (copy_of(runs.machine), runs.machine):  # noqa: B020
        assert runs.take(following) == run
        assert runs.step(run, "a", next=following).next.id == following
        states.append((packed(runs.machine), runs.machine.digest()))
    assert states[0] == states[1]


def test_full_budget_rejects_a_new_holder_but_lets_a_worker_continue(runs: Runs) -> None:
    run, following = runs.take(runs.begin("a")), runs.begin(CANCEL, "a")
    runs.exhaust()
    assert isinstance(runs.take(following, "other"), LimitReached)
    assert runs.view(following).participants[CANCEL].vote is None
    assert runs.take() == run
    assert runs.step(run, "a", next=following).next.id == following


def test_full_session_gets_no_further_run(runs: Runs, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(c.SessionBounds, "HOLDINGS", 1)
    run, following = runs.take(runs.begin("a")), runs.begin("a")
    assert isinstance(runs.take(following, "other"), LimitReached)
    assert runs.take() == run


def random_command(random: Random, runs: Runs, known: list[c.RunClaimed]) -> c.AnyCommand:
    """Return a command about one of the last runs, which may be late or from the wrong holder."""
    run, owner = random.choice(known[-4:]), random.choice("vw")
    names = (CANCEL, "a", "b", SHIP)
    name, vote = random.choice(names), random.choice(VOTES)
    step = c.StepRun(PREFIX, runs.session, owner, run.token, run.id, name, next=run.id + 1)
    key = f"{PREFIX}{runs.machine.applied}"
    weighted: list[tuple[c.AnyCommand, int]] = [
        (c.BeginTransaction(names, 5_000, "auto", key=key, ask="in_order", retention=2_000), 2),
        (c.ClaimRun(PREFIX, runs.session, owner, run.id + random.randrange(3)), 4),
        (replace(step, vote=vote, result=b"1"), 10),
        (replace(step, decision=vote), 10),
        (c.ForceRelease(f"{PREFIX}{run.id}"), 1),
        (c.ForgetTransaction(run.id), 1),
    ]
    return random.choices(*zip(*weighted, strict=True))[0]


@pytest.mark.parametrize("seed", seeds(5))
def test_random_commands_have_the_same_effect_after_a_restore(runs: Runs, seed: int) -> None:
    random, known = Random(seed), [c.RunClaimed(runs.begin("a"))]
    for _ in range(200):
        runs.time += random.choice((0, 0, 300))
        command, outcomes = random_command(random, runs, known), []
        for runs.machine in (copy_of(runs.machine), runs.machine):  # noqa: B020
            reply = runs.call(command)
            outcomes.append((reply, packed(runs.machine)))
        assert outcomes[0] == outcomes[1]
        claimed = reply.next if isinstance(reply, c.RunStepped) else reply
        if isinstance(claimed, c.RunClaimed) and claimed.id:
            known.append(claimed)
    check_indexes(runs.machine)
    assert len(set(known)) > 2


def test_level_9_is_needed_only_by_what_is_new() -> None:
    plain = c.BeginTransaction(("a",), HOUR)
    for_workers = c.BeginTransaction(("a",), HOUR, for_workers=True)
    new = (for_workers, c.ClaimRun(PREFIX, 1, "w"), c.StepRun(PREFIX, 1, "w", 1, 1, "a"))
    needed = [c.LEVELS.since(one, c.LEVELS.version(one, 8)) for one in (plain, *new)]
    assert needed == [c.STEP_DETAILS, 9, 9, 9]
    assert for_workers.requested() == plain.requested(), "a retry may cross the upgrade"


@pytest.mark.parametrize("level", [8, 9])
def test_retry_has_an_event_from_level_9_on(level: int) -> None:
    sagas = Sagas(level)
    sagas.begin(called=())
    applied = sagas.send(c.RetryCallbacks(1))
    assert not isinstance(applied.reply, RaftcoordError)
    assert [event.kind for event in applied.events] == ["transaction.due"] * (level - 8)
