"""The guard on a partition's token, and the empty list of partitions: feature level 9."""

import pytest

from raftcoord import commands as c
from raftcoord.errors import GuardFailed, Malformed
from raftcoord.hashring.partitions import partition_of
from raftcoord.machine.rings import former_tokens
from raftcoord.machine.successor import Successor
from raftcoord.shared.incremental import finish
from tests.machine.helpers import Driver, check_indexes, copy_of
from tests.machine.resources.helpers import HOUR, Cluster

PUT = (c.PutKey(b"checkpoint", b"1"),)
KEY = "acme"


class Shard(Cluster):
    """A cluster with the handoff ring `r`, and a view of the partition that has `KEY`."""

    def __init__(self, partitions=(KEY,), level=c.LEVELS.highest):
        super().__init__()
        self.do(c.RaiseLevel(level))
        self.id = partition_of(KEY, partitions) if isinstance(partitions, int) else KEY
        self.configure(partitions)

    def configure(self, partitions):
        reply = self.call(c.PutRing("r", handoff=True, partitions=partitions))
        assert isinstance(reply, c.RingChanged), reply

    def join(self, member, session=None, ttl=HOUR, **fields):
        session = session or self.call(c.OpenSession(ttl)).id
        assert self.call(c.JoinRing("r", member, session=session, **fields)).changed
        return session

    def drain(self, member, session):
        self.join(member, session, state="draining")

    def version(self):
        return self.machine.rings.get("r").version

    def acknowledge(self, member, session, version=None):
        self.call(c.AcknowledgeRing("r", member, version or self.version(), session))

    def token(self):
        (found,) = self.machine.rings.lookup("r", (KEY,))
        assert found.token is not None
        return found.token

    def accepts(self, token, partition=None):
        guard = c.Guard.of_partition("r", self.id if partition is None else partition, token)
        reply = self.call(c.CommitKeys(PUT, (guard,)))
        assert isinstance(reply, c.KeysCommitted | GuardFailed), reply
        return isinstance(reply, c.KeysCommitted)

    def accepted(self):
        """Return all tokens that pass. A copy from a snapshot must agree."""
        tokens = range(self.version() + 2)
        found = [token for token in tokens if self.accepts(token)]
        rings = copy_of(self.machine).rings
        assert [token for token in tokens if rings.has_token("r", self.id, token)] == found
        assert not self.machine.alarms
        return found


@pytest.fixture(params=[1, 7, (KEY,), (KEY, "globex", "initech")], ids=str)
def shard(request):
    return Shard(request.param)


def test_former_owner_passes_until_it_acknowledges(shard):
    a = shard.join("a")
    first = shard.token()
    assert shard.accepted() == [first]
    shard.drain("a", a)
    shard.join("b")
    assert shard.accepted() == [first]
    shard.acknowledge("a", a)
    assert shard.accepted() == [shard.token()] != [first]
    assert not shard.machine.rings.handoff.former_tokens.table


@pytest.mark.parametrize("ending", ["acknowledge", "close", "expire"])
@pytest.mark.parametrize("successor", ["a", "b"])
def test_replaced_process_is_rejected_once_its_successor_may_serve(shard, ending, successor):
    old = shard.join("a", ttl=10_000)
    first = shard.token()
    if successor != "a":
        shard.call(c.LeaveRing("r", "a"))
    shard.join(successor)
    assert shard.accepted() == [first]
    if ending == "acknowledge":
        shard.acknowledge("a", old)
    elif ending == "close":
        shard.call(c.CloseSession(old))
    else:
        shard.time += 60_000
        shard.tick()
    assert shard.accepted() == [shard.token()] != [first]
    assert not shard.machine.rings.handoff.former_tokens.table


def test_earlier_tokens_stay_rejected_during_a_later_handoff(shard):
    a = shard.join("a")
    shard.drain("a", a)
    shard.acknowledge("a", a)
    b = shard.join("b")
    shard.call(c.CloseSession(b))
    shard.join("a", a)
    latest = shard.token()
    shard.join("c")
    shard.drain("a", a)
    assert shard.accepted() == [latest]


def test_returned_partition_keeps_each_token_until_its_loss_is_acknowledged(shard):
    a = shard.join("a")
    first = shard.token()
    shard.drain("a", a)
    lost = shard.version()
    b = shard.join("b")
    shard.drain("b", b)
    shard.join("a", a)
    second = shard.token()
    assert shard.accepted() == [first, second]
    shard.drain("a", a)
    assert shard.accepted() == [first, second]
    shard.acknowledge("a", a, lost)
    assert shard.accepted() == [second]
    shard.acknowledge("a", a)
    assert shard.accepted() == []


def test_token_of_one_moving_partition_does_not_guard_another():
    shard = Shard(2)
    a = shard.join("a")
    first = shard.token()
    b = shard.join("b")
    shard.acknowledge("a", a)
    shard.drain("b", b)
    shard.acknowledge("b", b)
    second = shard.version()
    shard.drain("a", a)
    passing = [[shard.accepts(token, each) for token in (first, second)] for each in (0, 1)]
    assert sorted(passing) == [[False, True], [True, False]]


@pytest.mark.parametrize("remaining", [(), ("globex",)])
def test_removed_name_passes_until_another_member_may_serve_it(remaining):
    shard = Shard((KEY, "globex"))
    a = shard.join("a")
    first = shard.token()
    shard.configure(remaining)
    assert shard.accepted() == [first]
    shard.drain("a", a)
    shard.join("b")
    shard.configure((KEY,))
    assert shard.accepted() == [first]
    shard.acknowledge("a", a)
    assert shard.accepted() == [shard.token()] != [first]


@pytest.mark.parametrize(("partitions", "other"), [(1, 1), (1, "0"), (("0", KEY), 0)])
def test_partition_of_another_kind_or_number_fails(partitions, other):
    shard = Shard(partitions)
    shard.join("a")
    assert not shard.accepts(shard.token(), other)


@pytest.mark.parametrize("ring", ["missing", "classic", "plain"])
def test_guard_needs_partitions_and_handoff(ring):
    shard = Shard()
    shard.call(c.PutRing("classic", handoff=True))
    shard.call(c.PutRing("plain", partitions=(KEY,)))
    session = shard.join("a")
    for name in "classic", "plain":
        token = shard.call(c.JoinRing(name, "a", session=session)).version
    error = shard.call(c.CommitKeys(PUT, (c.Guard.of_partition(ring, KEY, token),)))
    assert error.fields["guard"] == {"ring": ring, "partition": KEY, "token": token}
    assert f"partition 'acme' of ring {ring}" in error.detail


def test_member_that_never_acknowledges_keeps_only_its_oldest_tokens(monkeypatch):
    monkeypatch.setattr(former_tokens, "MAX_LOSSES", 3)
    shard = Shard(1)
    a, tokens = shard.join("a"), []
    for _ in range(5):
        tokens.append(shard.token())
        shard.drain("a", a)
        shard.join("a", a)
    assert shard.accepted() == [*tokens[:3], shard.token()]


def test_level_8_keeps_no_tokens():
    shard = Shard(level=8)
    shard.drain("a", shard.join("a"))
    assert b"former-tokens" not in b"".join(shard.machine.pack())


@pytest.mark.parametrize(
    ("guard", "is_new"),
    [(c.Guard.of_partition("r", 0, 1), True), (c.Guard(ring="r", key="0", member="a"), False)],
)
def test_only_the_guard_on_a_partition_needs_level_9(guard, is_new):
    for command in c.CommitKeys(PUT, (guard,)), c.BeginTransaction(("p",), 1, guards=(guard,)):
        assert (c.LEVELS.since(command, c.LEVELS.version(command, 8)) == 9) == is_new


def test_level_8_rejects_an_empty_list():
    assert isinstance(Shard(level=8).call(c.PutRing("r", partitions=())), Malformed)


def test_empty_list_keeps_its_members_and_history():
    shard = Shard(())
    rings = shard.machine.rings
    a = shard.join("a")
    empty = rings.get("r")
    assert (empty.partitions, empty.dealt) == ((), {"a": []})
    assert rings.lookup("r", (KEY,))[0].members == ()
    shard.configure((KEY,))
    assert rings.settled("r", KEY) == "a"
    shard.configure(())
    assert rings.settled("r", KEY) is None
    assert rings.get("r", empty.version) == empty
    assert finish(rings.plan("r", empty.version + 1).ranges).length == 1 << 128
    shard.acknowledge("a", a)
    assert shard.accepted() == []
    check_indexes(shard.machine)


def test_restore_keeps_an_empty_list_and_no_former_token():
    shard = Shard()
    shard.join("a")
    token = shard.token()
    shard.configure(())
    successor, new = Successor(), Driver()
    successor.restore(shard.machine.pack())
    new.machine.restore(successor.found_after(("former",)).chunks)
    check_indexes(new.machine)
    assert new.machine.rings.get("r").partitions == ()
    assert not new.machine.rings.has_token("r", KEY, token)
    assert not new.machine.rings.handoff.former_tokens.table
