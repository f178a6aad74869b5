"""Queued runs, their windows, and a state that failing runs have taken beyond the budget."""

from itertools import count

import pytest

from raftcoord import commands as c
from raftcoord.errors import LimitReached, Malformed
from raftcoord.machine.transactions.windows import RUN_WEIGHT
from raftcoord.shared.saga_hooks import ON_COMMIT
from raftcoord.shared.saga_keys import KEY_MARK
from tests.machine.helpers import check_indexes, copy_of
from tests.machine.resources.helpers import HOUR, META, MIB, Cluster
from tests.machine.store.helpers import successor_of

PREFIX = "steps/order/"
TIMEOUT = 60_000
DOWN = c.AttemptReport(text="x" * 200)


class Shop(Cluster):
    """A cluster with a small budget, and one worker.

    Args:
        identity: that of all commands; with one, access control is on.
    """

    def __init__(self, level=c.OUTAGES, identity=""):
        super().__init__(memory=MIB)
        self.do(c.RaiseLevel(level))
        self.identity = identity
        if identity:
            self.call(c.BeginAccess("root", "0" * 16, bytes(32)))
            self.call(c.PutRole("team", (c.Rule("write", "*"),)), "root")
            for name in (identity, "other"):
                self.call(c.PutIdentity(name, ("team",)), "root")
        self.session = self.send_own(c.OpenSession(24 * HOUR)).id

    def send_own(self, command, key=None):
        reply = self.call(command, self.identity, key)
        assert not self.machine.alarms
        return reply

    def begin(self, steps=("a", "b"), prefix=PREFIX, **fields):
        key = f"{prefix}{next(self._names)}"
        fields = {"decide": "auto", "key": key, "ask": "in_order", **fields}
        return self.send_own(c.BeginTransaction(steps, TIMEOUT, **fields))

    def queue(self, **fields):
        return self.begin(queued=True, **fields)

    def take(self, number):
        return self.send_own(c.ClaimRun(PREFIX, self.session, str(number), number))

    def step(self, run, name, **fields):
        fields = fields if "decision" in fields else {"vote": "commit", **fields}
        step = c.StepRun(PREFIX, self.session, str(run.id), run.token, run.id, name, **fields)
        return self.send_own(step)

    def report(self, number, name="a", decision=None):
        return self.send_own(c.ReportFailure(number, name, DOWN, decision))

    def pause(self, number, name="a", decision=None):
        return self.send_own(c.ReportFailure(number, name, DOWN, decision, pause=HOUR))

    def view(self, number):
        return self.machine.transactions.get(number)

    def advance(self, milliseconds):
        self.time += milliseconds
        self.tick()

    def overdraw(self):
        """Take the state beyond the budget with results. Return the ids of the runs."""
        numbers = [reply.id for reply in self.fill(lambda: self.begin(meta=META))[0]]
        for number in numbers:
            self.send_own(c.VoteTransaction(number, {"a": "commit"}, {"a": b"1" * 1_500}))
        assert self.machine.budget.used > MIB * 1.05
        return numbers


# Queued runs.


@pytest.mark.parametrize("is_next", [False, True])
def test_timeout_of_a_queued_run_starts_at_its_first_claim(is_next):
    shop = Shop()
    number = shop.queue().id
    shop.advance(10 * TIMEOUT)
    shop.machine = copy_of(shop.machine)
    view = shop.view(number)
    assert (view.state, view.queued, view.expires_in) == ("open", True, None)
    if is_next:
        shop.step(shop.take(shop.begin(("a",)).id), "a", next=number)
    else:
        run = shop.take(number)
        shop.advance(1)
        shop.send_own(c.ReleaseLock(f"{PREFIX}{number}", str(number), run.token, shop.session))
        assert shop.take(number).token > run.token
    shop.advance(TIMEOUT - 2)
    assert (shop.view(number).state, shop.view(number).queued) == ("open", False)
    shop.advance(2)
    assert shop.machine.transactions.table[number].reason == "timeout"
    check_indexes(shop.machine)


@pytest.mark.parametrize(
    "fields",
    [
        {"prefix": "plain/"},
        {"ask": "at_once"},
        {"decide": "on_request"},
        {"callbacks": {"a": "http://service.example/"}},
        {"votes": {"a": "commit"}},
    ],
)
def test_transaction_that_no_worker_claims_cannot_be_queued(fields):
    assert isinstance(Shop().queue(**fields), Malformed)


def test_window_holds_back_only_the_queued_runs_of_its_saga():
    shop = Shop()
    begun, error = shop.fill(shop.queue)
    assert (error.fields["reason"], error.fields["name"]) == ("window", PREFIX)
    assert "retry when some have finished" in error.detail
    half = shop.machine.budget.free("transactions") / 2
    assert len(begun) == pytest.approx(half / RUN_WEIGHT, abs=1.5)
    assert shop.queue(prefix="steps/other/").id
    assert shop.begin().id
    shop.machine = copy_of(shop.machine)
    assert isinstance(shop.queue(), LimitReached)


def test_repeat_finds_its_run_in_a_full_window():
    shop = Shop()
    begun, _ = shop.fill(shop.queue)
    assert shop.queue(key=shop.view(begun[0].id).key).fields["id"] == begun[0].id


def test_run_weighs_its_meta():
    small, large = Shop(), Shop()
    heavy, _ = large.fill(lambda: large.queue(meta={"text": "x" * 30_000}))
    assert 0 < len(heavy) < len(small.fill(small.queue)[0]) / 8


@pytest.mark.parametrize("end", ["commit", "undone", "forgotten commit", "forgotten abort"])
def test_run_keeps_its_place_until_it_has_finished(end):
    shop = Shop()
    weights = shop.machine.transactions.stored.windows.weights
    hook = f"{ON_COMMIT}ship"
    run = shop.take(shop.queue(steps=("a", hook)).id)
    decision = "commit" if "commit" in end else "abort"
    shop.step(run, "a", vote=decision)
    assert list(weights) == [PREFIX]
    if "forgotten" in end:
        shop.send_own(c.ForgetTransaction(run.id))
    else:
        shop.step(run, hook if decision == "commit" else "a", decision=decision)
    assert not weights
    check_indexes(shop.machine)


def test_runs_that_a_restore_has_lost_leave_their_window():
    shop = Shop()
    number = shop.queue().id
    restored = successor_of(shop.machine)
    assert not restored.transactions.stored.windows.weights
    assert not restored.transactions.get_lost(number).queued
    check_indexes(restored)


# Pauses.


def test_paused_runs_leave_their_window_and_survive_a_snapshot():
    shop = Shop(identity="shop")
    begun, _ = shop.fill(shop.queue)
    for reply in begun:
        shop.pause(reply.id)
    check_indexes(shop.machine)
    shop.machine = copy_of(shop.machine)
    assert {shop.view(reply.id).participants["a"].pause for reply in begun} == {HOUR}
    assert len(shop.fill(shop.queue)[0]) > len(begun) / 2


@pytest.mark.parametrize("end", ["vote", "rollback", "timeout"])
def test_run_weighs_again_after_its_wait_and_during_a_second_undo(end):
    def weight():
        check_indexes(shop.machine)
        shop.machine = copy_of(shop.machine)
        return shop.machine.transactions.stored.windows.weights.get(PREFIX, 0)

    shop = Shop()
    number = shop.take(shop.queue(steps=("a", "b", "c")).id).id
    whole = weight()
    shop.pause(number)
    shop.pause(number)
    shop.send_own(c.VoteTransaction(number, {"b": "commit"}))
    assert weight() == 0
    check_indexes(successor_of(shop.machine))
    if end == "vote":
        shop.send_own(c.VoteTransaction(number, {"a": "commit"}))
        assert weight() == whole
    if end == "timeout":
        shop.advance(TIMEOUT)
    else:
        shop.send_own(c.RollbackTransaction(number))
    assert weight() == whole
    shop.pause(number, decision="abort")
    assert weight() == whole > 0


def test_full_cluster_accepts_a_pause():
    shop = Shop()
    number = shop.overdraw()[0]
    assert isinstance(shop.report(number, "b"), LimitReached)
    shop.pause(number, "b")
    assert shop.view(number).participants["b"].pause == HOUR


def test_pause_clears_a_failure_and_uses_no_attempt():
    shop = Shop()
    number = shop.begin(options=c.CallbackOptions(vote_attempts=2)).id
    shop.report(number)
    assert [shop.pause(number).state for _ in range(2)] == ["open", "open"]
    part = shop.view(number).participants["a"]
    assert (part.failure, len(part.attempts)) == (None, 1)
    assert shop.report(number).reason == "attempts"
    check_indexes(shop.machine)


@pytest.mark.parametrize("end", ["timeout", "ack", "forget"])
def test_pause_ends_with_its_function(end):
    shop = Shop()
    number = shop.begin().id
    shop.pause(number)
    shop.advance(TIMEOUT)
    if end != "timeout":
        shop.pause(number, decision="abort")
        ack, forget = c.AcknowledgeTransaction(number, "a"), c.ForgetTransaction(number)
        shop.send_own(ack if end == "ack" else forget)
        shop.pause(number, decision="abort")
    assert not shop.machine.transactions.callbacks.pauses.table.rows
    check_indexes(shop.machine)


def test_undo_keeps_its_pause_if_the_timeout_was_not_collected_yet():
    shop = Shop()
    number = shop.begin().id
    shop.machine._deadlines.armed.pop(("transaction", number))  # as behind a backlog of deadlines
    shop.advance(TIMEOUT)
    assert shop.machine.transactions.table[number].decision is None
    shop.pause(number, decision="abort")
    shop.machine.transactions.collected(number)
    assert shop.view(number).participants["a"].pause == HOUR


def test_restore_keeps_a_second_undo_and_loses_a_wait():
    shop = Shop()
    waiting, undoing = shop.begin().id, shop.begin().id
    shop.pause(waiting)
    shop.send_own(c.RollbackTransaction(undoing))
    shop.pause(undoing, decision="abort")
    restored = successor_of(shop.machine)
    assert list(restored.transactions.callbacks.pauses.table.rows) == [undoing]
    assert restored.transactions.get(undoing).participants["a"].pause == HOUR
    check_indexes(restored)


@pytest.mark.parametrize("fields", [{"prefix": "plain/"}, {"ask": "at_once"}])
def test_only_a_run_can_pause(fields):
    shop = Shop()
    assert "no run of a Saga" in shop.pause(shop.begin(**fields).id).detail


# Reports.


def test_history_keeps_only_the_last_attempt_under_pressure():
    shop = Shop()
    number = shop.begin(options=c.CallbackOptions(vote_attempts=5)).id
    for _ in range(3):
        shop.report(number)
    assert len(shop.view(number).participants["a"].attempts) == 3
    while not shop.machine.budget.is_under_pressure("transactions"):
        shop.begin(meta=META)
    shop.report(number)
    participant = shop.view(number).participants["a"]
    assert (len(participant.attempts), participant.failure.attempts) == (1, 4)
    assert shop.report(number).reason == "attempts"


def test_history_under_pressure_keeps_the_refusal():
    shop = Shop()
    number = shop.begin().id
    shop.send_own(c.VoteTransaction(number, {"a": "abort"}, report=c.AttemptReport(409, "sold")))
    shop.fill(lambda: shop.begin(meta=META))
    for _ in range(3):
        shop.report(number, decision="abort")
    participant = shop.view(number).participants["a"]
    assert [one.text for one in participant.attempts] == ["sold", DOWN.text]
    assert participant.failure.attempts == 3


@pytest.mark.parametrize("has_urls", [False, True])
def test_failures_stay_within_the_budget(has_urls):
    shop = Shop()
    callbacks = {"a": "http://service.example/"} if has_urls else {}
    numbers = [reply.id for reply in shop.fill(lambda: shop.begin(callbacks=callbacks))[0]]
    for attempt in range(1, 4):
        for number in numbers:
            note = c.CallbackNote(number, "a", attempt, 1_000, "down", True, (DOWN,))
            reply = shop.do(c.NoteCallbacks((note,))) if has_urls else shop.report(number)
    assert shop.machine.budget.used < 0.91 * MIB
    if has_urls:
        assert shop.view(numbers[-1]).participants["a"].callback.attempts == 3
    else:
        assert "raftcoord budget set --memory SIZE" in reply.detail
        assert shop.view(numbers[0]).participants["a"].failure.attempts == 3
    check_indexes(shop.machine)


# A state beyond the budget.


@pytest.mark.parametrize("identity", ["", "shop"])
def test_new_worker_finishes_the_runs_of_an_overdrawn_cluster(identity):
    shop = Shop(identity=identity)
    numbers = shop.overdraw()
    shop.session = shop.send_own(c.OpenSession(HOUR), key="raftcoord-lane:a:1").id
    runs = [shop.take(number) for number in numbers]
    assert {shop.step(run, "b").answer.state for run in runs} == {"finished"}


def test_budget_rejects_no_claim_even_if_locks_fill_the_reserve():
    shop = Shop()
    numbers = shop.overdraw()
    for owner in "abcde":
        shop.fill(lambda owner=owner: shop.lock(owner, meta=None))
    assert [shop.take(number).id for number in numbers] == numbers


@pytest.mark.parametrize(("identity", "other"), [("", ""), ("shop", "other"), ("shop", "shop")])
def test_locks_keep_their_tenth_beyond_the_budget_and_no_more(identity, other):
    shop = Shop(identity=identity)
    shop.overdraw()
    before = shop.machine.budget.used
    shop.fill(lambda: shop.lock(other))
    assert 0.08 * MIB < shop.machine.budget.used - before <= 0.1 * MIB


@pytest.mark.parametrize("identity", ["", "shop"])
def test_flood_of_locks_takes_few_idempotency_keys_beyond_the_budget(identity):
    shop, keys = Shop(identity=identity), count()
    shop.overdraw()
    before = shop.machine.budget.used

    def cycle():
        grant = shop.send_own(c.AcquireLock("a", "me", ttl=HOUR), key=str(next(keys)))
        if isinstance(grant, c.Granted):
            shop.send_own(c.ReleaseLock("a", "me", grant.token))
        return grant

    assert shop.fill(cycle)[0]
    assert shop.machine.budget.used - before <= 0.1 * MIB


@pytest.mark.parametrize("identity", ["", "shop"])
def test_owner_of_many_idempotency_keys_gets_a_lock_beyond_the_budget(identity):
    shop, keys = Shop(identity=identity), count()
    while shop.machine._store.accounts["idempotency"].bytes < 0.05 * MIB:
        shop.send_own(c.KeepAlive((shop.session,)), key=str(next(keys)))
    shop.overdraw()
    assert isinstance(shop.send_own(c.AcquireLock("a", "me", ttl=HOUR), key="new"), c.Granted)


def test_finished_runs_make_room_for_the_results_of_waiting_ones():
    shop, result = Shop(), b"1" * 16_000
    others = [shop.begin(("a",), "steps/other/").id for _ in range(300)]
    for number in others:
        shop.send_own(c.VoteTransaction(number, {"a": "commit"}, {"a": b"1"}))
        shop.send_own(c.AcknowledgeTransaction(number, "a"))
    refused = shop.take(shop.begin().id)
    shop.step(refused, "a", vote="abort", result=b"1")
    shop.step(refused, "a", decision="abort")
    numbers = [reply.id for reply in shop.fill(lambda: shop.queue(steps=("a", "b", "c")))[0]]
    assert len(numbers) * len(result) > 1.25 * MIB
    for number in numbers:
        run = shop.take(number)
        shop.step(run, "a")
        shop.step(run, "b", result=result)
        assert shop.view(number).participants["b"].result == result
        shop.step(run, "c")
        assert not shop.view(number).shrunk
    assert shop.machine.budget.used < 1.05 * MIB
    assert not any(shop.view(number).shrunk for number in others)
    view = shop.view(refused.id)
    assert (view.shrunk, view.participants["a"].vote) == (True, "abort")
    check_indexes(shop.machine)


def test_sagas_of_web_services_make_room_only_among_their_owners():
    shop, result = Shop(identity="shop"), {"a": b"1" * 4_000}
    urls = dict.fromkeys("ab", "http://service.example/")

    def finish(number, identity):
        shop.call(c.VoteTransaction(number, {"a": "commit"}, result), identity)
        assert shop.view(number).participants["a"].result == result["a"]
        assert shop.call(c.VoteTransaction(number, {"b": "commit"}), identity).state == "finished"

    begin = c.BeginTransaction(("a", "b"), TIMEOUT, "auto", callbacks=urls, ask="in_order")
    foreign = shop.call(begin, "other").id
    finish(foreign, "other")
    plain = shop.begin(("a",), "plain/", ask=None, votes={"a": "abort"}).id
    for reply in shop.fill(lambda: shop.send_own(begin))[0]:
        finish(reply.id, "shop")
    assert shop.machine.budget.used < 1.05 * MIB
    assert (shop.view(foreign).shrunk, shop.view(plain).shrunk) == (False, False)


def test_level_9_keeps_its_rules():
    shop = Shop(level=9)
    numbers = shop.overdraw()
    assert isinstance(shop.take(numbers[0]), LimitReached)
    assert isinstance(shop.lock(), LimitReached)
    for _ in range(3):
        shop.report(numbers[0], "b")
    assert len(shop.view(numbers[0]).participants["b"].attempts) == 3
    for number in numbers[:3]:
        shop.send_own(c.VoteTransaction(number, {"b": "commit"}))
        for name in "ab":
            shop.send_own(c.AcknowledgeTransaction(number, name))
    assert (shop.view(numbers[0]).state, shop.view(numbers[0]).shrunk) == ("finished", False)


# The list for relays.


@pytest.mark.parametrize("level", [9, c.OUTAGES])
def test_commits_with_parts_omit_hooks_and_outbox_messages(level):
    shop = Shop(level)
    hook = f"{ON_COMMIT}ship"
    shop.step(shop.take(shop.begin(("a", hook)).id), "a")
    votes = {"a": "commit"}
    shop.begin(("a",), KEY_MARK, ask=None, votes=votes, callbacks={"a": "http://service.example/"})
    transfer = shop.begin(("a",), f"pay/{KEY_MARK}", ask=None).id
    saga, done = [shop.begin(("a",), ask=ask).id for ask in ("in_order", None)]
    for number in (transfer, saga, done):
        shop.send_own(c.VoteTransaction(number, votes))
    shop.send_own(c.AcknowledgeTransaction(done, "a"))
    for machine in (shop.machine, copy_of(shop.machine)):
        assert machine.transactions.count_of("committed") == 4
        assert list(machine.transactions.stored.with_parts_after(None)) == [transfer, saga]
        assert list(machine.transactions.stored.with_parts_after(transfer)) == [saga]
