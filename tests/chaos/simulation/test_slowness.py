"""Sweep of slow disks and links against the bounds of `rules.liveness`, with default settings."""

import logging
from asyncio import Protocol
from contextlib import contextmanager
from functools import partial
from itertools import product
from unittest.mock import patch

import pytest

from chaos.history import SECOND
from chaos.simulation.clients.library import VirtualClient
from chaos.simulation.cluster import members
from chaos.simulation.cluster.allowances import expiry_delay
from chaos.simulation.cluster.holder import Holder
from chaos.simulation.lasting_faults import HANG_SECONDS, slow_disks, slow_links
from raftcoord.client.transport.dialer import Dialer
from raftcoord.consensus.node import PERIOD
from raftcoord.consensus.rules.liveness import (
    commit_time,
    outage_time,
    smallest_steady_ttl,
    smallest_ttl,
)
from raftcoord.server.gateway.gateway import SUBMIT_TIMEOUT
from raftcoord.server.operations.health.checks import is_cut_off
from tests.chaos.simulation.idle_cluster import DEFAULT, ask, cluster, term

# They lie on both sides of the election timeouts and of `core.HANG`, for one sync and for two.
SYNCS = (0.001, 0.03, 0.15, 0.3, 0.45, 0.8, 1.5, 2.5, 3.8, 5.0)
SLOWNESS = [
    *product(SYNCS, [0.002]),
    *product([0.001], (0.05, 0.2, 0.35, 0.5)),
    *product((0.3, 1.0, 5.0), [0.5]),
]
# A case names the slow members and the leader's fate. Each slowness gets one case of each row, in
# turn: it meets every place and every fate, and has an election in both kinds of slow majority.
CASES = (
    [("leader", "lives")],
    [("all", "killed"), ("all", "frozen")],
    [("follower", "frozen"), ("follower", "killed")],
    [("leader", "killed"), ("leader", "frozen"), ("follower", "lives"), ("all", "lives")],
)


def sweep():
    """Yield each slowness with its cases.

    The full build runs every second pass through a row, and alternates between the rows. So it
    still meets every case, and has an election at every slowness.
    """
    for row_number, row in enumerate(CASES):
        for number, slowness in enumerate(SLOWNESS):
            passes, column = divmod(number, len(row))
            marks = pytest.mark.before_release if (row_number + passes) % 2 else ()
            yield pytest.param(*slowness, *row[column], marks=marks)


@contextmanager
def python_client(world):
    """Yield a function that takes a lock with the Python client, which then renews it."""
    client = VirtualClient(members.HTTP_PORT + host.number for host in world.hosts.values())

    def call(coroutine):
        with world.loop.host("python"):
            task = world.loop.create_task(coroutine)
        world.until(task.done, 60, "the client's call returns")
        return task.result()

    yield lambda ttl, name="job": call(client.lock(name, ttl=round(ttl, 3), wait=0).acquire())
    call(client.close())


def play(sync, round_trip, place, fate, seed=1, size=3):
    """Check one case, and return its longest outage as a share of the bound."""
    with cluster(seed, size) as (world, names), python_client(world) as acquire:
        leader, *followers = names
        majority = followers[: size // 2 + 1]
        slow = {"leader": [leader], "follower": followers[:1], "all": names}[place]
        speed = {"sync": sync, "round_trip": round_trip}
        if place == "leader":  # the bound of the fast followers applies
            speed = {"sync": 0.001, "round_trip": 0.002}
        bound = outage_time(election_timeout=DEFAULT.election_timeout, **speed)
        ttl = smallest_ttl(election_timeout=DEFAULT.election_timeout, **speed)
        lock, holder = acquire(ttl), Holder(world, majority, bound)
        for name in followers[len(majority) :]:
            world.kill(name)
        slow_disks(world, slow, sync)
        slow_links(world, slow, names, round_trip)
        # The leader fails when the client is about to renew.
        world.run(ttl / 3 - world.rng.uniform(0.0, 0.2 + speed["sync"]))
        if fate != "lives":
            (world.kill if fate == "killed" else world.pause)(leader)
        holder.check(max(0.75 * ttl, 2 * sync))
        if commit_time(**speed) < SUBMIT_TIMEOUT:
            assert lock.remaining() > 0
        return holder.longest_outage / bound


@pytest.mark.parametrize(("sync", "round_trip", "place", "fate"), list(sweep()))
def test_slow_majority_commits_and_keeps_leases(sync, round_trip, place, fate):
    assert play(sync, round_trip, place, fate) <= 1


@pytest.mark.parametrize("place", ["follower", "all"])
@pytest.mark.parametrize(("sync", "round_trip"), [(0.45, 0.002), (0.001, 0.5), (2.5, 0.5)])
def test_three_of_five_elect_a_leader(sync, round_trip, place):
    assert play(sync, round_trip, place, "frozen", size=5) <= 1


@pytest.mark.parametrize("sync", SYNCS[2:])
def test_equally_slow_disks_cause_no_election(sync):
    with cluster() as (world, names), python_client(world) as acquire:
        before = term(world)
        ttl = smallest_steady_ttl(sync=sync, round_trip=0.002)
        lock, holder = acquire(ttl), Holder(world, names, ttl)
        slow_disks(world, names, sync)
        holder.check(1.2 * ttl)
        assert term(world) == before
        assert holder.longest_outage <= commit_time(sync=sync, round_trip=0.002)
        assert lock.remaining() > 0 or commit_time(sync=sync) >= SUBMIT_TIMEOUT


def test_lock_outlasts_a_stall_of_slow_disks():
    with cluster() as (world, names), python_client(world) as acquire:
        lock, holder = acquire(10), Holder(world, names, 2)
        slow_disks(world, names, 0.3)
        for member in world.members.values():
            member.env.stall(1.0)
        holder.check(12)
        assert lock.remaining() > 0


@pytest.mark.parametrize("sync", [2.5, 3.8, HANG_SECONDS])
def test_followers_replace_a_slow_leader_that_reaches_only_one_of_them(sync):
    with cluster() as (world, (leader, near, far)):
        bound = outage_time(election_timeout=DEFAULT.election_timeout, sync=0.001)
        holder = Holder(world, [near, far], bound)
        world.loop.net.cut(leader, far)
        slow_disks(world, [leader], sync)
        holder.check(2 * bound)
        assert world.leader() == near


@contextmanager
def leader_without_next_file(syncs, busy=1):
    """Yield a cluster in which the leader has a full journal file.

    The first `busy` members, from the leader on, have a busy bulk lane.
    """
    with cluster(segment=8192) as (world, names):
        bound = outage_time(election_timeout=DEFAULT.election_timeout, sync=max(syncs))
        holder, leader = Holder(world, names[1:], bound), world.members[names[0]]
        for name, sync in zip(names, syncs, strict=True):
            slow_disks(world, [name], sync)
        for name in names[:busy]:
            with world.loop.host(name):
                for _ in range(2000):
                    world.members[name].env.run(lambda: None, lambda *_: None, lane="bulk")
        world.until(lambda: not leader.node.core.log.fitting([100]), 60, "the file is full")
        yield world, names, holder


@pytest.mark.parametrize("sync", [0.001, 0.05], ids=["faster followers", "equal followers"])
@pytest.mark.parametrize("reaches_both", [True, False])
def test_leader_hands_over_while_it_waits_for_a_journal_file(reaches_both, sync, caplog):
    with leader_without_next_file([0.05, sync, sync]) as (world, (leader, near, far), holder):
        logging.disable(logging.NOTSET)
        if not reaches_both:
            world.loop.net.cut(leader, far)
        holder.check(10)
        assert world.leader() in (near, far)
    assert f"{leader}: writes wait for a new journal file, handing over" in caplog.text


def test_hanging_leader_without_a_journal_file_hands_over_to_the_only_follower_it_reaches():
    with leader_without_next_file([0.05, 0.001, 0.001]) as (world, (leader, near, far), _):
        node = world.members[leader].node
        with patch.object(node.raft.handover, "_hand_over"):  # until the disk hangs
            world.run(0.5)
            world.loop.net.cut(leader, far)
            slow_disks(world, [leader], HANG_SECONDS)
            world.until(lambda: node.core.disk_hangs, 20, "the leader's disk hangs")
        assert world.leader() == leader
        world.until(lambda: world.leader() == near, 3, "the follower takes over")
        acquire = ask(world, far, "lock.acquire", name="job", owner="me", ttl=10)
        world.until(acquire.done, 1, "a write commits")
        assert acquire.result().answer["token"] > 0


def test_leader_waits_for_a_journal_file_if_its_followers_do_too():
    with leader_without_next_file([0.05] * 3, busy=3) as (world, (leader, *_), _):
        before = term(world)
        world.run(10)
        assert term(world) == before
        assert world.members[leader].node.raft.proposals.queue.count > 0
        assert world.leader() == leader


def test_leader_steps_down_if_the_disks_of_its_followers_never_respond():
    with cluster() as (world, (leader, *followers)):
        Holder(world, [leader], 10)
        slow_disks(world, followers, HANG_SECONDS)
        world.until(lambda: world.leader() is None, 20, "the leader steps down")
        held = [len(world.members[name].node.core.held) for name in followers]
        world.run(30)
        assert [len(world.members[name].node.core.held) for name in followers] == held


def test_clean_stop_of_the_leader_delays_no_request_for_long():
    with cluster() as (world, (leader, *_)), python_client(world) as acquire:
        acquire(10)
        world.run(1.0)  # the client moves to the leader
        world.stop(leader, lambda: None)
        for number in range(30):
            began = world.loop.time()
            assert acquire(10, f"job-{number}") is not None
            assert world.loop.time() - began < 0.1
        assert leader not in world.alive()


def test_stopping_node_closes_idle_connections_while_it_drains():
    with cluster() as (world, (leader, follower, other)):
        with world.loop.host("idle"):
            port = members.HTTP_PORT + world.hosts[follower].number
            connecting = world.loop.create_task(world.loop.create_connection(Protocol, port=port))
        Holder(world, [follower], 60)
        slow_disks(world, [leader, other], HANG_SECONDS)
        gateway = world.members[follower].gateway
        world.until(lambda: len(gateway.submissions) > 0, 10, "a request is pending")
        world.stop(follower, lambda: None)
        world.run(0.1)
        transport, _ = connecting.result()
        assert transport.is_closing()
        assert follower in world.alive()


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_distant_node_does_not_disturb_a_slow_majority(seed):
    with cluster(seed) as (world, (leader, *majority)):
        bound = outage_time(election_timeout=DEFAULT.election_timeout, sync=0.8, round_trip=0.5)
        holder, before = (
            Holder(world, majority, bound),
            world.members[leader].node.core.counters.copy(),
        )
        slow_disks(world, majority, 0.8)
        slow_links(world, majority, majority, 0.5)
        slow_links(world, [leader], majority, 1.3)
        world.loop.net.cut(leader, majority[0])
        holder.check(1.2 * bound)
        assert world.members[leader].node.core.counters["elections"] == before["elections"]


def test_vote_does_not_double_the_reported_sync_time():
    with cluster() as (world, (leader, *followers)):
        slow_disks(world, followers, 1.0)
        world.kill(leader)
        world.until(world.leader, 10, "a leader is elected")
        for name in followers:
            assert world.members[name].node.status().sync_seconds == pytest.approx(0.95, abs=0.1)


def test_slow_voters_do_not_count_as_silent_during_an_election():
    with cluster() as (world, (leader, one, other)):
        slow_disks(world, [one, other], 3.0)
        world.kill(leader)
        for _ in range(20):
            world.run(0.5)
            assert not any(is_cut_off(world.members[name].node.status()) for name in (one, other))


def test_client_tries_every_node_before_it_returns_to_a_frozen_leader():
    with cluster(size=5) as (world, (leader, *followers)), python_client(world) as acquire:
        acquire(12)
        world.run(1.0)
        slow_disks(world, followers, 5.0)
        world.pause(leader)
        with patch.object(Dialer, "open", autospec=True, side_effect=Dialer.open) as opened:
            world.until(lambda: opened.call_count >= 3, 12, "the client tries three nodes")
        ports = {int(call.args[1].rpartition(":")[2]) for call in opened.call_args_list}
        assert len(ports - {members.HTTP_PORT + world.hosts[leader].number}) == 3


def test_lock_outlasts_a_leader_that_is_just_too_fast_to_be_replaced():
    with cluster() as (world, (leader, _, far)), python_client(world) as acquire:
        lock = acquire(smallest_ttl(election_timeout=DEFAULT.election_timeout, sync=0.001))
        world.loop.net.cut(leader, far)
        slow_disks(world, [leader], 1.5)
        world.run(40)
        assert lock.remaining() > 0


def test_late_renewal_counts_from_when_it_was_sent():
    with cluster() as (world, names), python_client(world) as acquire:
        lock = acquire(6)
        slow_disks(world, names, 1.2)
        world.run(2)
        for _ in range(200):
            world.run(0.1)
            assert 0 < lock.remaining() < 5


def test_follower_that_the_stalled_leader_cannot_hear_helps_to_replace_it():
    with cluster() as (world, (leader, near, unheard)):
        world.loop.net.cut(unheard, leader, both=False)
        Holder(world, [near], 2).check(3)  # fills the window of the other follower
        holder = Holder(world, [near], 4)
        slow_disks(world, [leader], HANG_SECONDS)
        holder.check(5)
        assert world.leader() == near


def stall(world, names, seconds, last=None):
    """Stall these disks. That of `last` returns 3 s after the others."""
    for name in names:
        world.hosts[name].env.stall(seconds + 3 * (name == last))


@pytest.mark.parametrize("place", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize("seconds", [0.7, 3, 8])
def test_waiter_keeps_the_lease_that_it_is_told_after_a_stall(place, seconds):
    with cluster() as (world, names):
        acquire = partial(ask, world, names[place], "lock.acquire", name="job")
        token = acquire(owner="first", ttl=60).result().answer["token"]
        second, third = (acquire(owner=owner, ttl=5, wait=40) for owner in ("second", "third"))
        stall(world, names, seconds)
        ask(world, names[0], "lock.release", name="job", owner="first", token=token)
        world.until(third.done, 30, "the third client gets the lock")
        told = second.result().answer["expires_in"]
        lasted = (third.result().end - second.result().end) / SECOND
        assert 3.9 < lasted < 4.5
        # A node cannot know that the clock has stood still since it last asked.
        assert told - 0.05 < lasted < told + PERIOD + 0.05


@pytest.mark.parametrize("last", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize("seconds", [6, 12, 20])
def test_renewed_session_outlasts_a_stall_that_is_longer_than_its_ttl(seconds, last):
    with cluster() as (world, names):
        holder = Holder(world, names, 4)
        stall(world, names, seconds, names[last])
        world.run(seconds + 3)
        holder.check(5)


def test_session_outlasts_a_wait_for_a_journal_file():
    with leader_without_next_file([0.05] * 3, busy=3) as (world, (leader, *_), _):
        node = world.members[leader].node
        before = node.cluster_time
        world.run(10)
        assert node.raft.proposals.queue.count > 0
        assert node.cluster_time - before < 1_500


@pytest.mark.parametrize("is_busy", [False, True], ids=["idle", "busy"])
@pytest.mark.parametrize("sync", [0.45, 1.5, 2.5, 5.0])
def test_lease_of_a_dead_holder_ends_on_slow_disks(sync, is_busy):
    with cluster() as (world, names):
        ttl, machine = 40, world.members[names[0]].machine
        ask(world, names[0], "lock.acquire", name="job", owner="dead", ttl=ttl)
        began = world.loop.time()
        if is_busy:
            Holder(world, names, smallest_steady_ttl(sync=sync))
        slow_disks(world, names, sync)
        limit = 1.01 * ttl + expiry_delay(sync=sync, round_trip=0.002)
        world.until(lambda: not machine.locks.table.rows, limit, "the lease ends")
        assert world.loop.time() - began > 0.98 * ttl


def test_follower_without_a_leader_does_not_overstate_a_lease():
    with cluster() as (world, (leader, follower, other)):
        ask(world, follower, "lock.acquire", name="job", owner="me", ttl=10)
        for name in (leader, other):
            world.loop.net.cut(name, follower)
        world.run(6)
        read = ask(world, follower, "lock.read", name="job", consistency="stale").result()
        assert read.answer["holders"][0]["expires_in"] == pytest.approx(4, abs=0.2)


def test_full_leader_does_not_keep_handing_over_to_a_silent_follower():
    with cluster(segment=4096) as (world, (leader, *followers)):
        silent, other = sorted(followers)
        disk, node = world.hosts[leader].disk, world.hosts[leader].node
        holder = Holder(world, [other], 10)
        disk.capacity = disk.used()
        with patch.object(node.raft.handover, "_hand_over"):  # until both followers have caught up
            world.until(lambda: node.core.log.full, 60, "the leader's disk is full")
            world.run(0.3)
        world.loop.net.cut(leader, silent, both=False)
        holder.check(5)
        assert world.leader() == other
