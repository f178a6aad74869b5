"""Resources of a session: their limit, and their release in a single entry."""

from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcoord.commands import (
    AcquireLock,
    AnyCommand,
    BeginTransaction,
    CloseSession,
    ForceRelease,
    JoinRing,
    KeepAlive,
    LeaveRing,
    OpenSession,
    RaiseLevel,
    ReleaseLock,
    RollbackTransaction,
    SessionBounds,
)
from raftcoord.commands.locks import ELECTION_PREFIX
from raftcoord.errors import LimitReached
from tests.machine.helpers import Driver

MINE, OTHER = 1, 2

RESOURCES: dict[str, Callable[[int], AnyCommand]] = {
    "lock": lambda n: AcquireLock(f"mine/{n}", "w", MINE),
    "election": lambda n: AcquireLock(f"{ELECTION_PREFIX}mine/{n}", "w", MINE),
    "wait": lambda n: AcquireLock("theirs", f"w{n}", MINE, wait=60_000),
    "campaign": lambda n: AcquireLock(f"{ELECTION_PREFIX}theirs", f"w{n}", MINE, wait=60_000),
    "member": lambda n: JoinRing("ring", f"m{n}", session=MINE),
    "transaction": lambda n: BeginTransaction(("p",), 60_000, session=MINE),
}


def two_sessions() -> Driver:
    """Open session 1, and a second session with locks that the first can wait for."""
    driver = Driver()
    driver.send(OpenSession(5_000))
    driver.send(OpenSession(80_000))
    driver.send(AcquireLock("theirs", "o", OTHER))
    driver.send(AcquireLock(f"{ELECTION_PREFIX}theirs", "o", OTHER))
    return driver


@pytest.mark.parametrize("last", RESOURCES)
def test_each_kind_of_resource_counts_towards_the_limit(
    last: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SessionBounds, "HOLDINGS", 6)
    driver = two_sessions()
    for number, resource in enumerate(RESOURCES.values()):
        assert not isinstance(driver.send(resource(number)).reply, LimitReached)
    reply = driver.send(RESOURCES[last](99)).reply
    assert isinstance(reply, LimitReached)
    assert (reply.fields["field"], reply.fields["limit"]) == ("holdings", 6)
    # Releasing a resource frees capacity.
    gone: AnyCommand = {
        "lock": ReleaseLock("mine/0", "w", 3, MINE),
        "transaction": RollbackTransaction(1),
    }.get(last, LeaveRing("ring", "m4"))
    driver.send(gone)
    assert not isinstance(driver.send(RESOURCES[last](99)).reply, LimitReached)


@settings(max_examples=60, deadline=None)
@given(
    resources=st.lists(st.sampled_from(sorted(RESOURCES)), max_size=25),
    others=st.booleans(),
    expires=st.booleans(),
)
def test_all_that_a_session_holds_ends_in_one_entry(
    resources: list[str], others: bool, expires: bool
) -> None:
    driver = two_sessions()
    for number, resource in enumerate(resources):
        driver.send(RESOURCES[resource](number))
        if others and resource in ("lock", "election"):  # add a waiter that will get it
            name = f"{ELECTION_PREFIX if resource == 'election' else ''}mine/{number}"
            driver.send(AcquireLock(name, "next", OTHER, wait=60_000))
    if expires:
        driver.time = 5_000
        applied = driver.tick()
    else:
        applied = driver.send(CloseSession(MINE))
    machine = driver.machine
    kinds = [event.kind for event in applied.events]
    waits, held = resources.count("wait") + resources.count("campaign"), resources.count("lock")
    assert kinds.count("lock.wait-ended") == waits
    assert kinds.count("lock.released") == held + resources.count("election")
    assert kinds.count("lock.granted") == (kinds.count("lock.released") if others else 0)
    assert kinds.count("election.vacant") == (0 if others else resources.count("election"))
    assert kinds.count("ring.changed") == resources.count("member")
    assert kinds.count("transaction.decided") == resources.count("transaction")
    assert MINE not in machine.sessions.holdings
    assert not [it for _, it in machine.locks.grants.table.items() if it.holder.session == MINE]
    assert len(machine.locks.queues.waiters) == 0


def test_a_session_knows_for_two_ttls_which_grants_were_revoked() -> None:
    driver = Driver()
    driver.send(OpenSession(5_000))
    revoked = driver.machine.sessions.revoked
    for name in "abc":
        driver.send(AcquireLock(name, "w", 1))
    driver.send(ForceRelease("a"))
    assert driver.machine.sessions.revoked_from(1) is None
    assert not revoked.rows, "older builds have no such table"
    driver.send(RaiseLevel(2))
    driver.send(ForceRelease("b"))
    driver.time = 4_000
    driver.send(KeepAlive((1,)))
    driver.send(ForceRelease("c"))
    assert [one.name for one in driver.machine.sessions.revoked_from(1) or ()] == ["b", "c"]
    for time in (8_000, 10_000):
        driver.time = time
        driver.send(KeepAlive((1,)))
    driver.send(AcquireLock("d", "w", 1))
    driver.send(ForceRelease("d"))
    assert [one.name for one in driver.machine.sessions.revoked_from(1) or ()] == ["c", "d"]
    for time in (14_000, 18_000, 22_000):
        driver.time = time
        driver.send(KeepAlive((1,)))
    assert driver.machine.sessions.revoked_from(1) == (), "each keepalive would repeat them"
    driver.send(CloseSession(1))
    assert not revoked.rows
