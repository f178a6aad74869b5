"""After a restore or a recovery, no member gets a key that a former member may still serve."""

import pytest

from raftcoord import commands as c
from raftcoord.commands.access import OPERATOR
from raftcoord.commands.versions import CLOSED_RINGS, RAISED_VERSIONS
from raftcoord.errors import SessionGone
from raftcoord.machine import Machine
from raftcoord.machine.successor import LEAP, Successor
from tests.machine.helpers import check_indexes
from tests.machine.store.helpers import SESSION_TTL, Cluster

KEYS = tuple(f"key-{number}" for number in range(40))
FIRST_TOKEN = 1_000 * LEAP
LONG_TTL = 10 * SESSION_TTL


class RingCluster(Cluster):
    """A cluster with the ring `r`, whose member `old` has the cluster's session."""

    first_token = FIRST_TOKEN

    def __init__(
        self,
        partitions: int | tuple[str, ...] | None = None,
        *,
        handoff: bool = True,
        level: int = CLOSED_RINGS,
    ) -> None:
        super().__init__(level)
        self.do(c.PutRing("r", handoff=handoff, partitions=partitions), "holder")
        self.do(c.JoinRing("r", "old", session=self.session), "holder")

    def join(self, member: str, ttl: int = LONG_TTL) -> int:
        session: int = self.do(c.OpenSession(ttl)).id
        assert isinstance(self.do(c.JoinRing("r", member, session=session)), c.RingChanged)
        return session

    def servers(self) -> set[str | None]:
        check_indexes(self.machine)
        return {self.machine.rings.settled("r", key) for key in KEYS}

    def expect_wait(self, milliseconds: int, member: str = "new") -> None:
        """Check that a member that joins now may serve all keys after exactly this time."""
        self.join(member)
        self.wait(milliseconds - 1)
        assert self.servers() == {None}
        self.wait(1)
        assert self.servers() == {member}
        assert all(it.token > FIRST_TOKEN for it in self.machine.rings.lookup("r", KEYS))


@pytest.mark.parametrize("member", ["new", "old", "before-restore"])
@pytest.mark.parametrize("partitions", [None, 4, ("a", "b")], ids=str)
def test_ring_waits_for_a_whole_lease(
    partitions: int | tuple[str, ...] | None, member: str
) -> None:
    cluster = RingCluster(partitions)
    cluster.wait(SESSION_TTL - 1)
    cluster.restore()
    assert cluster.machine.rings.get("r").members == ()
    cluster.expect_wait(SESSION_TTL, member)


def test_ring_waits_for_the_longest_lease() -> None:
    cluster = RingCluster()
    cluster.join("slow", 2 * SESSION_TTL)
    cluster.join("fast", SESSION_TTL // 2)
    cluster.restore()
    cluster.expect_wait(2 * SESSION_TTL)


def test_ring_waits_for_a_member_that_left_without_acknowledging() -> None:
    cluster = RingCluster(4)
    cluster.do(c.LeaveRing("r", "old"))
    cluster.restore()
    cluster.expect_wait(SESSION_TTL)


@pytest.mark.parametrize("is_committed", [True, False])
def test_ring_does_not_wait_for_a_member_that_has_acknowledged(is_committed: bool) -> None:
    cluster = RingCluster(4)
    if not is_committed:
        cluster.stop_committing()
    version = cluster.do(c.LeaveRing("r", "old")).version
    cluster.do(c.AcknowledgeRing("r", "old", session=cluster.session, version=version))
    (cluster.restore if is_committed else cluster.recover)()
    cluster.join("new")
    assert cluster.servers() == {"new"}


def test_ring_without_handoff_does_not_wait() -> None:
    cluster = RingCluster(handoff=False)
    cluster.do(c.JoinRing("r", "static"))
    cluster.restore()
    assert not cluster.machine.sessions.table.rows
    assert cluster.servers() == {"static"}


@pytest.mark.parametrize("level", [RAISED_VERSIONS, CLOSED_RINGS - 1])
def test_released_level_has_no_stand_in(level: int) -> None:
    """A node of that release would erase the segments, and keep the stand-in's incarnation."""
    cluster = RingCluster(level=level)
    cluster.restore()
    assert not cluster.machine.sessions.table.rows
    assert not cluster.machine.rings.handoff.incarnations.rows


def test_former_clients_cannot_renew_or_end_the_wait() -> None:
    cluster = RingCluster(4)
    token = cluster.machine.rings.lookup("r", KEYS)[0].token
    cluster.restore()
    cluster.wait(1_000)
    # The original cluster may have issued the ids that follow the backup's.
    for session in range(cluster.session, cluster.session + 3):
        assert cluster.do(c.KeepAlive((session,))).expires_in == (None,)
        ack = c.AcknowledgeRing("r", "old", session=session, version=FIRST_TOKEN)
        assert isinstance(cluster.do(ack), SessionGone)
    assert not any(cluster.machine.rings.has_token("r", number, token) for number in range(4))
    cluster.expect_wait(SESSION_TTL - 1_000)


def test_operator_ends_the_wait_of_one_ring() -> None:
    cluster = RingCluster()
    cluster.do(c.PutRing("other", handoff=True))
    cluster.do(c.JoinRing("other", "old", session=cluster.session))
    cluster.restore()
    stand_in, _ = cluster.machine.sessions.page()
    assert stand_in.identity == OPERATOR
    assert cluster.join("new") > stand_in.id
    cluster.do(c.CloseSession(stand_in.id))
    assert cluster.servers() == {"new"}
    assert cluster.machine.rings.handoff.waited_for("other")


def test_restore_of_a_restore_waits_for_a_whole_lease_again() -> None:
    cluster = RingCluster(4)
    cluster.restore()
    cluster.wait(SESSION_TTL - 1)
    (earlier,) = cluster.machine.sessions.page()
    cluster.restore()
    (later,) = cluster.machine.sessions.page()
    assert later.id > earlier.id + LEAP
    cluster.expect_wait(SESSION_TTL)


def test_restore_after_an_abandoned_cluster_waits() -> None:
    cluster, successor, made = RingCluster(4), Successor(), Machine()
    successor.restore(cluster.machine.pack())
    made.restore(successor.found_after(("former", "abandoned")).chunks)
    cluster.continue_from(made)
    cluster.expect_wait(SESSION_TTL)


@pytest.mark.parametrize("has_left", [False, True])
def test_recovery_waits_for_a_member_whose_expiry_may_be_uncommitted(has_left: bool) -> None:
    cluster = RingCluster(4)
    if has_left:
        cluster.do(c.LeaveRing("r", "old"))
    cluster.stop_committing()
    cluster.wait(SESSION_TTL)
    cluster.join("next", SESSION_TTL // 2)
    assert cluster.servers() == {"next"}
    cluster.recover()
    cluster.expect_wait(SESSION_TTL)


def test_restore_does_not_wait_for_a_member_that_has_expired() -> None:
    cluster = RingCluster(4)
    cluster.wait(SESSION_TTL)
    cluster.restore()
    cluster.join("new")
    assert cluster.servers() == {"new"}
