"""After a restore or a recovery, no client gets a lock on which a former holder may still rely."""

from typing import Any

import pytest

from raftcoord import commands as c
from raftcoord.errors import LockHeld
from tests.machine.helpers import check_indexes
from tests.machine.store.helpers import SESSION_TTL, Cluster


class LockCluster(Cluster):
    """A cluster with the lock `a`."""

    def acquire(self, owner: str = "first", **options: Any) -> Any:
        if options.pop("session", False):
            options["session"] = self.session
        return self.do(c.AcquireLock("a", owner, **options), "holder")

    def expect_closed(self, milliseconds: int, **options: Any) -> None:
        """Check that the lock has no holder, and can be acquired after exactly this time."""
        assert self.machine.locks.get("a").holders == ()
        self.wait(milliseconds - 1)
        error = self.acquire("second", ttl=1, **options)
        assert isinstance(error, LockHeld)
        assert error.fields["reason"] == "delayed"
        self.wait(1)
        assert isinstance(self.acquire("second", ttl=1, **options), c.Granted)
        check_indexes(self.machine)


@pytest.mark.parametrize("level", [1, c.IDENTITY_SHARES - 1, c.LEVELS.highest])
@pytest.mark.parametrize(
    ("options", "closed_for"),
    [
        ({"ttl": 9_000}, 9_000),
        ({"session": True}, SESSION_TTL),
        ({"session": True, "ttl": 9_000}, 9_000),
        ({"session": True, "ttl": 90_000}, SESSION_TTL),
        ({"session": True, "delay": 500}, SESSION_TTL + 500),
        ({"ttl": 9_000, "hold_at_least": 60_000}, 55_000),
        ({"ttl": 9_000, "max_hold": 7_000, "delay": 500}, 2_500),
        ({"session": True, "mode": "shared"}, SESSION_TTL),
        ({"session": True, "limit": 1}, SESSION_TTL),
    ],
    ids=str,
)
def test_held_lock_stays_closed_for_a_whole_lease(
    level: int, options: dict[str, Any], closed_for: int
) -> None:
    cluster = LockCluster(level)
    cluster.acquire(**options)
    cluster.acquire("waiter", ttl=1_000, wait=60_000, limit=options.get("limit"))
    cluster.wait(5_000)
    cluster.restore()
    view = cluster.machine.locks.get("a")
    assert (view.opens_in, view.queue) == (closed_for, 0)
    cluster.expect_closed(closed_for, limit=options.get("limit"))


def test_lock_of_the_simple_protocol_stays_closed() -> None:
    cluster = LockCluster()
    cluster.do(c.SimpleLock(key="a", value="secret", expire=9_000))
    cluster.restore()
    cluster.expect_closed(9_000)


def test_free_permits_and_shared_locks_stay_available() -> None:
    for options in ({"limit": 2}, {"mode": "shared"}):
        cluster = LockCluster()
        cluster.acquire(ttl=9_000, **options)
        cluster.restore()
        assert isinstance(cluster.acquire("second", ttl=1, **options), c.Granted)


def test_closed_lock_keeps_its_time_in_a_further_restore() -> None:
    cluster = LockCluster()
    cluster.acquire(ttl=9_000)
    cluster.restore()
    cluster.wait(2_000)
    cluster.restore()
    cluster.expect_closed(7_000)


def test_forced_release_passes_a_closed_lock_to_its_waiter() -> None:
    cluster = LockCluster()
    token = cluster.acquire(session=True, delay=500).token
    cluster.restore()
    assert isinstance(cluster.acquire("second", ttl=1_000, wait=1_000), c.Queued)
    assert cluster.do(c.ForceRelease("a")).tokens == (token,)
    assert [holder.owner for holder in cluster.machine.locks.get("a").holders] == ["second"]


def test_election_has_no_leader_for_a_whole_lease() -> None:
    cluster, name = LockCluster(), c.locks.ELECTION_PREFIX + "a"
    cluster.do(c.AcquireLock(name, "first", session=cluster.session))
    cluster.restore()
    cluster.do(c.AcquireLock(name, "second", ttl=9_000, wait=60_000))
    cluster.wait(SESSION_TTL - 1)
    assert cluster.machine.elections.get("a").leader is None
    cluster.wait(1)
    leader = cluster.machine.elections.get("a").leader
    assert leader is not None
    assert leader.owner == "second"


@pytest.mark.parametrize("has_expired", [False, True], ids=["held", "expired but uncommitted"])
def test_identity_of_the_session_pays_for_its_closed_lock(has_expired: bool) -> None:
    cluster = LockCluster()
    cluster.acquire(session=True)
    cluster.stop_committing()
    cluster.wait(SESSION_TTL * has_expired)
    cluster.recover()
    locks = cluster.machine._store.accounts["locks"]
    assert locks.by_identity == {"holder": locks.bytes}
    cluster.wait(SESSION_TTL)
    assert (locks.by_identity, locks.bytes) == ({}, 0)


@pytest.mark.parametrize("has_expired", [False, True], ids=["held", "expired but uncommitted"])
def test_key_of_a_session_stays_for_a_whole_lease(has_expired: bool) -> None:
    """The locks of etcd's clients are such keys."""
    cluster = LockCluster()
    cluster.do(c.CommitKeys((c.PutKey(b"/locks/a", b"", False, session=cluster.session),)))
    cluster.wait(5_000)
    cluster.stop_committing()
    cluster.wait(SESSION_TTL * has_expired)
    cluster.recover()
    cluster.wait(SESSION_TTL - 1)
    assert cluster.machine.key_store.get(b"/locks/a") is not None
    cluster.wait(1)
    assert cluster.machine.key_store.get(b"/locks/a") is None


@pytest.mark.parametrize("is_granted_before", [True, False])
@pytest.mark.parametrize(
    ("options", "closed_for"),
    [({}, 9_000), ({"delay": 500}, 9_500), ({"limit": 1}, 9_000), ({"mode": "shared"}, 9_000)],
    ids=str,
)
def test_uncommitted_expiry_does_not_open_a_lock(
    is_granted_before: bool, options: dict[str, Any], closed_for: int
) -> None:
    cluster = LockCluster()
    if is_granted_before:
        cluster.acquire(ttl=9_000, **options)
    cluster.stop_committing()
    if not is_granted_before:
        cluster.acquire(ttl=9_000, **options)
    cluster.wait(9_000)
    cluster.recover()
    cluster.expect_closed(closed_for, limit=options.get("limit"))


@pytest.mark.parametrize("ttl", [1_000, 30_000])
@pytest.mark.parametrize("options", [{}, {"mode": "shared"}, {"limit": 2}], ids=str)
def test_uncommitted_handover_closes_a_lock_for_the_longer_lease(
    ttl: int, options: dict[str, Any]
) -> None:
    cluster = LockCluster()
    cluster.acquire(ttl=9_000)
    cluster.stop_committing()
    cluster.do(c.ForceRelease("a"))
    cluster.acquire("next", ttl=ttl, **options)
    cluster.wait(1)
    cluster.recover()
    cluster.expect_closed(max(ttl, 9_000), **options)


def test_uncommitted_renewal_does_not_shorten_the_lease() -> None:
    cluster = LockCluster()
    token = cluster.acquire(ttl=9_000).token
    cluster.stop_committing()
    assert isinstance(
        cluster.do(c.RefreshLock("a", "first", token, ttl=500), "holder"), c.Refreshed
    )
    cluster.recover()
    cluster.expect_closed(9_000)


def test_uncommitted_release_opens_a_lock() -> None:
    cluster = LockCluster()
    token = cluster.acquire(ttl=9_000).token
    cluster.stop_committing()
    cluster.do(c.ReleaseLock("a", "first", token), "holder")
    cluster.recover()
    assert isinstance(cluster.acquire("second", ttl=1), c.Granted)
