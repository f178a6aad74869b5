"""The memory budget: rejections, shares, the reserve, and lanes of idempotency keys."""

from itertools import count

import pytest

from raftcoord import commands as c
from raftcoord.commands import BudgetBounds, LockBounds, TransactionBounds, bounds
from raftcoord.errors import LimitReached, Malformed, Stale
from raftcoord.machine import Machine
from raftcoord.machine.budget import SHARE
from tests.machine.helpers import Driver, check_indexes, copy_of
from tests.machine.resources.helpers import HOUR, META, MIB, Cluster
from tests.machine.store.helpers import successor_of


def test_one_slot_name_leaves_space_for_others() -> None:
    cluster = Cluster(slots=MIB)
    _, error = cluster.fill(lambda: cluster.claim("webhooks"))
    assert error.fields | {"retry_after": 0} == {
        "field": "slots",
        "name": "slots",
        "limit": MIB,
        "owner": "webhooks",
        "reason": "share",
        "retry_after": 0,
    }
    assert "slots of webhooks" in error.detail
    assert "raftcoord budget set --slots SIZE" in error.detail
    assert cluster.machine.budget.free("slots") == pytest.approx(MIB / (SHARE + 1), rel=0.05)
    assert isinstance(cluster.claim("nightly"), c.SlotClaimed)


def test_one_identity_leaves_locks_for_others() -> None:
    cluster = Cluster(memory=MIB)
    _, error = cluster.fill(lambda: cluster.lock("busy"))
    assert (error.fields["owner"], error.fields["name"]) == ("busy", "memory")
    assert isinstance(cluster.lock("quiet"), c.Granted)


def test_reserve_is_left_for_sessions_and_locks() -> None:
    cluster = Cluster(memory=MIB)
    names = count()
    _, error = cluster.fill(lambda: cluster.claim(f"name-{next(names)}"))
    assert error.fields["name"] == "memory"
    assert 0.88 * MIB < cluster.machine.budget.used <= 0.9 * MIB + 1_000
    assert isinstance(cluster.call(c.BeginTransaction(("a",), HOUR, meta=META)), LimitReached)
    assert isinstance(cluster.call(c.OpenSession(HOUR, META), key="k"), c.SessionOpened)
    grants, _ = cluster.fill(cluster.lock)
    assert len(grants) > 20
    assert cluster.machine.budget.used <= MIB + 1_000


def test_rejected_command_changes_nothing() -> None:
    cluster = Cluster()
    cluster.exhaust()
    before = [(it.name, it.used) for it in cluster.machine.budget.usage()]
    for command in (
        c.AcquireLock("a", "me", ttl=HOUR),
        c.AcquireLock(c.ELECTION_PREFIX + "a", "me", ttl=HOUR),
        c.OpenSession(HOUR),
        c.JoinRing("ring", "member"),
        c.BeginTransaction(("a",), HOUR),
        c.SimplePrepare("key", value="value", expire=1_000),
    ):
        seq = cluster.machine.applied + 1
        key = c.keyed("k", command)
        applied = cluster.apply(c.encode(c.Envelope("n1", 1, seq, seq, "", command, 1, key)))
        assert isinstance(applied.reply, LimitReached), command
        assert not applied.events
    after = [(it.name, it.used) for it in cluster.machine.budget.usage()]
    assert after == before
    assert not cluster.machine.alarms
    check_indexes(cluster.machine)


@pytest.mark.parametrize("keyed", [False, True])
def test_full_cluster_can_be_emptied(keyed: bool) -> None:
    cluster = Cluster()
    session = cluster.call(c.OpenSession(HOUR)).id
    grant = cluster.call(c.AcquireLock("a", "me", ttl=HOUR))
    assert isinstance(cluster.call(c.AcquireLock("a", "next", ttl=HOUR, wait=HOUR)), c.Queued)
    number = cluster.call(c.BeginTransaction(("db",), HOUR)).id
    cluster.call(c.JoinRing("ring", "member"))
    cluster.exhaust()
    for at, command in enumerate(
        (
            c.KeepAlive((session,)),
            c.RefreshLock("a", "me", grant.token),
            c.ReleaseLock("a", "me", grant.token),
            c.VoteTransaction(number, {"db": "commit"}),
            c.CommitTransaction(number),
            c.AcknowledgeTransaction(number, "db"),
            c.ForgetTransaction(number),
            c.LeaveRing("ring", "member"),
            c.DeleteRing("ring"),
            c.CloseSession(session),
            c.SetBudget({"memory": 4 * MIB}),
        )
    ):
        assert isinstance(cluster.call(command, key=f"k{at}" if keyed else None), c.Reply), command
    assert [it.owner for it in cluster.machine.locks.get("a").holders] == ["next"]
    assert isinstance(cluster.claim("nightly"), c.SlotClaimed)


def test_retries_are_served_when_full() -> None:
    cluster = Cluster()
    acquire, claim = c.AcquireLock("a", "me", ttl=HOUR), c.ClaimSlot("job", "monday", "me", HOUR)
    grant, claimed = cluster.call(acquire, key="acquire"), cluster.call(claim)
    cluster.exhaust()
    assert c.decode_reply(cluster.call(acquire, key="acquire").answer) == grant
    assert cluster.call(claim) == claimed
    release = c.ReleaseLock("a", "me", grant.token)
    released = cluster.call(release, key="release")
    assert c.decode_reply(cluster.call(release, key="release").answer) == released


def test_keyed_renewals_stop_at_the_share_of_their_caller() -> None:
    cluster = Cluster(idempotency=MIB)
    keepalive = c.KeepAlive((cluster.call(c.OpenSession(HOUR)).id,))
    for number in range(2_600):
        assert isinstance(cluster.call(keepalive, key=f"k{number}"), c.KeptAlive)
    assert cluster.machine.budget.free("idempotency") == pytest.approx(MIB / (SHARE + 1), rel=0.05)
    assert isinstance(cluster.claim("a", None, lane(1)), c.SlotClaimed)


def test_results_are_dropped_far_beyond_the_budget() -> None:
    cluster, result = Cluster(memory=MIB), b"1" * TransactionBounds.STEP_RESULT_BYTES
    begun = [cluster.call(c.BeginTransaction(("a",), HOUR, ask="at_once")) for _ in range(100)]
    for one in begun:
        reply = cluster.call(c.VoteTransaction(one.id, {"a": "commit"}, {"a": result}))
        assert isinstance(reply, c.TransactionAnswer)
    first, last = (cluster.machine.transactions.get(it.id) for it in (begun[0], begun[-1]))
    assert first.participants["a"].result == result
    assert (last.participants["a"].vote, last.participants["a"].result) == ("commit", b"")
    assert MIB < cluster.machine.budget.used < 1.3 * MIB


def test_space_returns_when_slots_expire() -> None:
    cluster = Cluster(slots=MIB)
    cluster.fill(lambda: cluster.claim("webhooks"))
    cluster.time = HOUR + HOUR // 64
    cluster.tick()
    assert cluster.machine.budget.free("slots") == MIB


def test_slot_claimed_again_outlives_its_first_expiry() -> None:
    cluster = Cluster()
    cluster.call(c.ClaimSlot("job", "a", "first", HOUR))
    cluster.time = HOUR
    assert isinstance(cluster.call(c.ClaimSlot("job", "a", "second", HOUR)), c.SlotClaimed)
    cluster.time = 2 * HOUR - 1
    cluster.tick()
    assert cluster.machine.once.get("job", "a").owner == "second"


def test_fixed_limits_end_with_level_4(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "IDEMPOTENCY_KEYS", 1)
    monkeypatch.setattr(LockBounds, "SLOTS", 1)
    cluster = Cluster()
    assert all(isinstance(cluster.claim("a", key=key), c.SlotClaimed) for key in "xyz")


def test_a_new_cluster_has_a_budget_and_a_restore_keeps_it() -> None:
    new = Cluster(slots=2 * MIB)
    assert new.machine.budget.limit("memory") == BudgetBounds.MEMORY_LIMITS["memory"]
    assert copy_of(new.machine).budget.limit("memory") == BudgetBounds.MEMORY_LIMITS["memory"]
    upgraded, restored = Driver(), Driver()
    upgraded.do(c.RaiseLevel(c.BUDGETED))
    restored.machine = successor_of(new.machine)
    restored.do(c.FoundCluster(1))
    assert upgraded.machine.budget.limit("memory") is None
    assert restored.machine.budget.limit("memory") == BudgetBounds.MEMORY_LIMITS["memory"]
    assert not successor_of(upgraded.machine).budget.is_chosen
    assert restored.machine.budget.limit("slots") == 2 * MIB
    assert upgraded.machine.budget.limit("slots") is None
    upgraded.do(c.SetBudget({"memory": 4_096 * MIB}))
    assert upgraded.machine.budget.limit("slots") == BudgetBounds.MEMORY_LIMITS["slots"]


def test_limits_can_be_removed_and_reset() -> None:
    cluster = Cluster(slots=0, locks=MIB, memory=8 * MIB)
    assert cluster.machine.budget.limit("slots") is None
    reply = cluster.call(c.SetBudget({"slots": None, "locks": None, "memory": None}, shrink=True))
    assert reply == c.BudgetSet(BudgetBounds.MEMORY_LIMITS, shrink=True)
    assert isinstance(cluster.call(c.SetBudget({"locks": MIB, "slots": 1_000})), Malformed)
    assert cluster.machine.budget.limit("locks") is None


def lane(number: int) -> str:
    return f"{bounds.LANE_PREFIX}abc:{number}"


def test_lane_keeps_its_latest_key_and_rejects_late_duplicates() -> None:
    cluster, command = Cluster(), c.OpenSession(HOUR)
    opened = [cluster.call(command, key=lane(number)) for number in (1, 2, 5)]
    assert len(cluster.machine.idempotency_keys.table) == 1
    cluster.machine, cluster.time = copy_of(cluster.machine), bounds.IDEMPOTENCY_RETENTION - 1
    assert c.decode_reply(cluster.call(command, key=lane(5)).answer).id == opened[-1].id
    for number in (1, 2, 4):
        assert isinstance(cluster.call(command, key=lane(number)), Stale)
    assert len(cluster.machine.sessions.table) == 3
    assert isinstance(cluster.call(command, "other", lane(1)), c.SessionOpened)
    cluster.time = 2 * bounds.IDEMPOTENCY_RETENTION + 1_000
    cluster.tick()
    assert cluster.machine.budget.free("idempotency") == BudgetBounds.MEMORY_LIMITS["idempotency"]


def test_lane_rejects_duplicates_after_its_latest_wait_has_failed() -> None:
    cluster, first = Cluster(), c.AcquireLock("a", "me", ttl=HOUR)
    cluster.call(first, key=lane(1))
    waiting = c.AcquireLock("a", "you", ttl=HOUR, wait=1_000)
    assert isinstance(cluster.call(waiting, key=lane(2)), c.Queued)
    cluster.time = 2_000
    assert isinstance(cluster.call(first, key=lane(1)), Stale)
    assert not len(cluster.machine.idempotency_keys.table)
    assert isinstance(cluster.call(waiting, key=lane(2)), c.Queued)


def test_lanes_work_while_ordinary_keys_have_used_their_share() -> None:
    cluster, keys = Cluster(idempotency=MIB), count()
    _, error = cluster.fill(lambda: cluster.claim("a", None, f"key-{next(keys)}"))
    assert error.fields["name"] == "idempotency"
    assert isinstance(cluster.claim("a", None, lane(1)), c.SlotClaimed)


def test_lanes_are_ordinary_keys_below_level_4() -> None:
    cluster = Cluster()
    cluster.machine = Machine()
    for number in (2, 1):
        assert isinstance(cluster.call(c.OpenSession(HOUR), key=lane(number)), c.SessionOpened)
    assert len(cluster.machine.idempotency_keys.table) == 2
