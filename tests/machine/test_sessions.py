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
    bounds,
)
from raftcoord.commands.locks import ELECTION_PREFIX
from raftcoord.errors import LimitReached
from tests.machine.test_elections import Told

MINE, OTHER = 1, 2

THINGS: dict[str, Callable[[int], AnyCommand]] = {
    "lock": lambda n: AcquireLock(f"mine/{n}", "w", MINE),
    "election": lambda n: AcquireLock(f"{ELECTION_PREFIX}mine/{n}", "w", MINE),
    "wait": lambda n: AcquireLock("theirs", f"w{n}", MINE, wait=60_000),
    "campaign": lambda n: AcquireLock(f"{ELECTION_PREFIX}theirs", f"w{n}", MINE, wait=60_000),
    "member": lambda n: JoinRing("ring", f"m{n}", session=MINE),
    "transaction": lambda n: BeginTransaction(("p",), 60_000, session=MINE),
}


def two_sessions() -> Told:
    """Open session 1, and a second session with locks that the first can wait for."""
    told = Told()
    told.tell(OpenSession(5_000))
    told.tell(OpenSession(80_000))
    told.tell(AcquireLock("theirs", "o", OTHER))
    told.tell(AcquireLock(f"{ELECTION_PREFIX}theirs", "o", OTHER))
    return told


@pytest.mark.parametrize("last", THINGS)
def test_a_session_holds_so_much_and_no_more(last: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "HOLDINGS", 6)
    told = two_sessions()
    for number, thing in enumerate(THINGS.values()):
        assert not isinstance(told.tell(thing(number)).reply, LimitReached)
    reply = told.tell(THINGS[last](99)).reply
    assert isinstance(reply, LimitReached)
    assert (reply.fields["field"], reply.fields["limit"]) == ("holdings", 6)
    # Releasing a resource frees capacity.
    gone: AnyCommand = {
        "lock": ReleaseLock("mine/0", "w", 3, MINE),
        "transaction": RollbackTransaction(1),
    }.get(last, LeaveRing("ring", "m4"))
    told.tell(gone)
    assert not isinstance(told.tell(THINGS[last](99)).reply, LimitReached)


@settings(max_examples=60, deadline=None)
@given(
    things=st.lists(st.sampled_from(sorted(THINGS)), max_size=25),
    others=st.booleans(),
    expires=st.booleans(),
)
def test_all_that_a_session_holds_ends_in_one_entry(
    things: list[str], others: bool, expires: bool
) -> None:
    told = two_sessions()
    for number, thing in enumerate(things):
        told.tell(THINGS[thing](number))
        if others and thing in ("lock", "election"):  # add a waiter that will get it
            name = f"{ELECTION_PREFIX if thing == 'election' else ''}mine/{number}"
            told.tell(AcquireLock(name, "next", OTHER, wait=60_000))
    if expires:
        told.time = 5_000
        applied = told.tell()
    else:
        applied = told.tell(CloseSession(MINE))
    machine = told.machine
    kinds = [event.kind for event in applied.events]
    waits, held = things.count("wait") + things.count("campaign"), things.count("lock")
    assert kinds.count("lock.wait-ended") == waits
    assert kinds.count("lock.released") == held + things.count("election")
    assert kinds.count("lock.granted") == (kinds.count("lock.released") if others else 0)
    assert kinds.count("election.vacant") == (0 if others else things.count("election"))
    assert kinds.count("ring.changed") == things.count("member")
    assert kinds.count("transaction.decided") == things.count("transaction")
    assert MINE not in machine.sessions.holdings
    assert not [it for _, it in machine.locks.grants.table.items() if it.holder.session == MINE]
    assert len(machine.locks.queues.waiters) == 0


def test_a_session_knows_for_two_ttls_which_grants_were_revoked() -> None:
    told = Told()
    told.tell(OpenSession(5_000))
    revoked = told.machine.sessions.revoked
    for name in "abc":
        told.tell(AcquireLock(name, "w", 1))
    told.tell(ForceRelease("a"))
    assert told.machine.sessions.revoked_from(1) is None
    assert not revoked.rows, "older builds have no such table"
    told.tell(RaiseLevel(2))
    told.tell(ForceRelease("b"))
    told.time = 4_000
    told.tell(KeepAlive((1,)))
    told.tell(ForceRelease("c"))
    assert [one.name for one in told.machine.sessions.revoked_from(1) or ()] == ["b", "c"]
    for time in (8_000, 10_000):
        told.time = time
        told.tell(KeepAlive((1,)))
    told.tell(AcquireLock("d", "w", 1))
    told.tell(ForceRelease("d"))
    assert [one.name for one in told.machine.sessions.revoked_from(1) or ()] == ["c", "d"]
    for time in (14_000, 18_000, 22_000):
        told.time = time
        told.tell(KeepAlive((1,)))
    assert told.machine.sessions.revoked_from(1) == (), "each keepalive would repeat them"
    told.tell(CloseSession(1))
    assert not revoked.rows
