"""Holders without rules, and the end of credentials."""

from typing import Any

import pytest

from raftcoord.commands import (
    ELECTION_PREFIX,
    AcknowledgeRing,
    AcquireLock,
    AcquireLocks,
    CancelWait,
    CloseSession,
    Envelope,
    JoinRing,
    LeaveRing,
    OpenSession,
    Part,
    PutRing,
    Queued,
    RaiseLevel,
    RefreshLock,
    ReleaseLock,
    ReleaseLocks,
    SimpleLock,
    SimpleUnlock,
    encode,
    encode_batch,
    encode_part,
)
from raftcoord.commands.access import (
    BeginAccess,
    DeleteCredential,
    DeleteIdentity,
    PutCredential,
    PutIdentity,
    PutRole,
    Rule,
)
from raftcoord.errors import (
    Forbidden,
    InternalError,
    LastAdmin,
    NotHolder,
    RaftcoordError,
    Unauthenticated,
)
from raftcoord.machine.access.changes import TICK
from raftcoord.machine.successor import Successor
from tests.machine.helpers import Driver, check_indexes, copy_of

HOUR = 3_600_000


class Teams(Driver):
    """Machine with the writers ann and bob. A credential is its identity's name and a digit.

    Attributes:
        early: a session from before access control.
        ended: the errors with which waits have ended.
    """

    def __init__(self, level: int = 5) -> None:
        super().__init__()
        self.ended: list[type] = []
        self.do(RaiseLevel(level))
        self.early = self.do(OpenSession(HOUR)).id
        self.do(BeginAccess("root", "root1", b""))
        self.by("root1", PutRole("writer", (Rule("write", "*"),)))
        for name in ("ann", "bob"):
            self.by("root1", PutIdentity(name, ("writer",)))
            for digit in "12":
                self.by("root1", PutCredential(name, name + digit, b""))

    def apply(self, payload: bytes) -> Any:
        self.machine = copy_of(self.machine)  # a node may restore a snapshot at any time
        applied = super().apply(payload)
        ends = [event.data for event in applied.events if event.kind == "lock.wait-ended"]
        self.ended += [type(end.error) for end in ends]
        check_indexes(self.machine)
        return applied

    def by(self, credential: str, command: Any) -> Any:
        seq = self.machine.applied + 1
        envelope = Envelope("n1", 1, seq, seq, credential[:-1], command, credential=credential)
        return self.apply(encode(envelope)).reply

    def remove_roles(self) -> None:
        self.by("root1", PutIdentity("ann", ()))

    def holders(self, name: str) -> list[str]:
        return [holder.owner for holder in self.machine.locks.get(name).holders]


@pytest.mark.parametrize("level", [4, 5])
@pytest.mark.parametrize("has_session", [True, False])
def test_holder_without_rules_releases_from_level_5(level: int, has_session: bool) -> None:
    teams = Teams(level)
    session = teams.by("ann1", OpenSession(HOUR)).id if has_session else None
    releases: list[Any] = []
    kinds: dict[str, Any] = {"l": {}, "s": {"limit": 2}, f"{ELECTION_PREFIX}e": {}}
    for name, options in kinds.items():
        token = teams.by("ann1", AcquireLock(name, "a", session, HOUR, **options)).token
        releases.append(ReleaseLock(name, "a", token, session))
    tokens = teams.by("ann1", AcquireLocks(("m", "n"), "a", session, HOUR)).tokens
    teams.by("ann1", SimpleLock("simple", value="v", expire=HOUR))
    releases += [ReleaseLocks(tokens, "a", session), SimpleUnlock("simple", "v")]
    teams.remove_roles()
    assert type(teams.by("ann1", RefreshLock("m", "a", tokens["m"], session))) is Forbidden
    assert teams.by("ann1", CancelWait("l", "a", session)).slug == (
        "already-held" if level == 5 else "forbidden"
    )
    for release in releases:
        assert isinstance(teams.by("ann1", release), RaftcoordError) == (level == 4)
    assert len(teams.machine.locks.table) == (6 if level == 4 else 0)


def test_identity_without_rules_cannot_release_or_find_locks_of_others() -> None:
    teams = Teams()
    own, other = (teams.by(caller, OpenSession(HOUR)).id for caller in ("ann1", "bob1"))
    sessions = {"plain": None, "leased": other, "early": teams.early}
    tokens = {
        name: teams.by("bob1", AcquireLock(name, "o", session, HOUR)).token
        for name, session in sessions.items()
    }
    mine = teams.by("ann1", AcquireLock("mine", "o", ttl=HOUR)).token
    teams.by("bob1", SimpleLock("simple", value="v", expire=HOUR))
    teams.by("root1", PutRole("sessions", (Rule("admin", "sessions"),)))
    teams.by("root1", PutIdentity("ann", ("sessions",)))
    for name, token in (tokens | {"free": 99}).items():
        session = sessions.get(name)
        assert type(teams.by("ann1", ReleaseLock(name, "o", token, session))) is Forbidden
        assert type(teams.by("ann1", CancelWait(name, "o", session))) is Forbidden
        assert type(teams.by("ann1", ReleaseLock(name, "o", token, own))) is NotHolder
    both = ReleaseLocks({"mine": mine, "plain": tokens["plain"]}, "o")
    assert type(teams.by("ann1", both)) is Forbidden
    assert type(teams.by("ann1", SimpleUnlock("simple", "v"))) is Forbidden
    assert len(teams.machine.locks.table) == 5


def test_member_without_rules_leaves_and_hands_off_only_itself() -> None:
    teams = Teams()
    own, other = (teams.by(caller, OpenSession(HOUR)).id for caller in ("ann1", "bob1"))
    teams.by("bob1", PutRing("r", handoff=True))
    teams.by("bob1", JoinRing("static", "s"))
    teams.by("ann1", JoinRing("r", "a", session=own))
    version = teams.by("bob1", JoinRing("r", "b", session=other)).version
    teams.remove_roles()
    for command in (
        LeaveRing("r", "b"),
        LeaveRing("r", "absent", if_session=own),
        LeaveRing("static", "s"),
        LeaveRing("unknown", "a"),
        AcknowledgeRing("r", "b", version, own),
        AcknowledgeRing("r", "b", version, other),
        AcknowledgeRing("static", "s", version, own),
    ):
        assert type(teams.by("ann1", command)) is Forbidden
    version = teams.by("ann1", LeaveRing("r", "a")).version
    assert teams.by("ann1", AcknowledgeRing("r", "a", version, own)).changed
    assert teams.by("ann1", CloseSession(own)).id == own


@pytest.mark.parametrize("end", ["revoke", "delete", "expire"])
@pytest.mark.parametrize("is_early", [True, False])
@pytest.mark.parametrize("is_released_at_once", [True, False])
def test_waits_end_with_their_credential(
    end: str, is_early: bool, is_released_at_once: bool
) -> None:
    teams = Teams()
    teams.by("root1", PutCredential("ann", "ann3", b"", ttl=5_000))
    session = teams.early if is_early else None
    token = teams.by("bob1", AcquireLock("l", "first", ttl=HOUR)).token
    teams.by("ann3", AcquireLock("l", "single", session, HOUR, HOUR))
    teams.by("ann3", AcquireLocks(("l", "m"), "multi", session, HOUR, HOUR))
    teams.by("bob1", AcquireLock("l", "next", ttl=HOUR, wait=HOUR))
    parts = [Part(101, ReleaseLock("l", "first", token), "bob")] if is_released_at_once else []
    if end == "expire":
        teams.time = 6_000
    else:
        command = DeleteCredential("ann3") if end == "revoke" else DeleteIdentity("ann")
        parts.insert(0, Part(100, command, "root"))
    teams.apply(encode_batch("n2", 1, 102, 1, list(map(encode_part, parts))) if parts else b"")
    teams.tick()
    assert teams.ended == [Unauthenticated] * 2
    assert teams.holders("l") == ["next" if is_released_at_once else "first"]
    assert len(teams.machine.locks.queues.waiters) == (not is_released_at_once)
    assert len(teams.machine.locks.scheduler.credentials.table) == (not is_released_at_once)


@pytest.mark.parametrize("names", [("l",), ("l", "m")])
@pytest.mark.parametrize("revoked", ["ann1", "ann2"])
def test_request_with_other_credential_keeps_the_place(names: tuple[str], revoked: str) -> None:
    teams = Teams()
    token = teams.by("bob1", AcquireLock("l", "first", ttl=HOUR)).token
    several = AcquireLocks(names, "a", ttl=HOUR, wait=HOUR)
    for credential in ("ann1", "ann2"):
        assert type(teams.by(credential, several if names[1:] else several.single("l"))) is Queued
    teams.by("root1", DeleteCredential(revoked))
    teams.tick()
    assert teams.ended == [Unauthenticated]
    teams.by("bob1", ReleaseLock("l", "first", token))
    assert teams.holders("l") == ["a"]
    assert not teams.machine.locks.scheduler.credentials.table


def test_revocation_leaves_waits_queued_below_level_5() -> None:
    teams = Teams(4)
    teams.by("bob1", AcquireLock("l", "first", ttl=HOUR))
    teams.by("ann1", AcquireLock("l", "a", ttl=HOUR, wait=HOUR))
    teams.by("root1", DeleteCredential("ann1"))
    teams.tick()
    assert teams.machine.locks.get("l").queue == 1


@pytest.mark.parametrize("level", [4, 5])
def test_revocation_applies_within_its_batch_from_level_5(level: int) -> None:
    teams = Teams(level)
    parts = [
        Part(1, DeleteCredential("ann1"), "root"),
        Part(2, OpenSession(HOUR), "ann", credential="ann1"),
        Part(3, PutCredential("ann", "ann3", b""), "root"),
    ]
    _, used, added = teams.apply(
        encode_batch("n2", 1, 4, 1, list(map(encode_part, parts)))
    ).reply.replies
    assert isinstance(used, Unauthenticated) == (level == 5)
    assert isinstance(added, InternalError) == (level == 4)


def test_credential_expires_in_cluster_time_also_after_restore() -> None:
    teams = Teams()
    teams.by("root1", PutCredential("ann", "ann3", b"", created=1_234, ttl=HOUR))
    assert teams.machine.next_deadline() == TICK, "an idle cluster records its time"
    successor = Successor()
    successor.restore(teams.machine.pack())
    teams.machine.restore(successor.found_cluster("old"))
    teams.time = HOUR - 1
    assert teams.by("ann3", OpenSession(HOUR)).id
    assert teams.machine.access.intended_end("ann3") == 1_234 + HOUR
    teams.time = HOUR
    assert type(teams.by("ann3", OpenSession(HOUR))) is Unauthenticated
    assert sorted(teams.machine.access.credentials_of("ann")) == ["ann1", "ann2"]
    teams.time = 3 * HOUR
    teams.tick()
    assert teams.machine.next_deadline() > teams.time + TICK
    assert not teams.machine.access.created


def test_one_admin_credential_never_expires() -> None:
    teams = Teams()
    teams.by("root1", PutCredential("root", "root2", b"", ttl=HOUR))
    assert type(teams.by("root2", DeleteCredential("root1"))) is LastAdmin
    teams.by("root1", PutIdentity("other", ("admin",)))
    teams.by("root1", PutCredential("other", "other1", b"", ttl=HOUR))
    assert type(teams.by("other1", DeleteIdentity("root"))) is LastAdmin
    assert type(teams.by("other1", PutIdentity("root", ()))) is LastAdmin
