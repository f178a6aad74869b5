"""A disk on which only reads, syncs or allocations hang, while all three sync equally fast."""

import pytest

from chaos.simulation.cluster.holder import Holder
from chaos.simulation.cluster.recovery import heal_member
from chaos.simulation.lasting_faults import slow_disks
from chaos.simulation.runtime.disk import CALLS
from raftcoord.consensus.raft.core import HANG
from raftcoord.consensus.rules.liveness import outage_time
from raftcoord.consensus.status import available_voters
from raftcoord.consensus.storage.verification import PAUSE
from tests.chaos.simulation.idle_cluster import ask, cluster, term

SMALL_FILES = {"segment": 4096, "snapshot": 2048, "keep": 10}


@pytest.mark.parametrize("sync", [0.001, 0.15])
@pytest.mark.parametrize("call", CALLS)
def test_healthy_majority_commits_beside_a_sick_leader(call, sync):
    with cluster(**SMALL_FILES) as (world, (leader, *followers)):
        slow_disks(world, [leader, *followers], sync)
        holder = Holder(world, followers, outage_time(election_timeout=0.5, sync=sync))
        world.hosts[leader].env.hanging.add(call)
        holder.check(40)
        assert world.leader() in followers
        assert not world.hosts[leader].node.status().ready


@pytest.mark.parametrize("call", CALLS)
def test_sick_follower_rejects_writes_at_once_and_recovers(call):
    with cluster(**SMALL_FILES) as (world, (leader, sick, _)):
        holder, host = Holder(world, [leader], 2), world.hosts[sick]
        host.env.hanging.add(call)
        holder.check(25)
        assert not host.node.status().ready
        rejected = ask(world, sick, "lock.acquire", name="job", owner="me", ttl=10)
        assert rejected.result().slug == "not-ready"
        host.env.end_stall()
        world.until(lambda: host.node.status().ready, 5, "the follower is ready again")
        granted = ask(world, sick, "lock.acquire", name="job", owner="me", ttl=10)
        world.until(granted.done, 5, "the follower responds")
        assert granted.result().ok


def test_idle_leader_hands_over_when_its_verification_hangs():
    with cluster() as (world, (leader, *followers)):
        world.hosts[leader].env.hanging.add("read")
        world.until(lambda: world.leader() in followers, PAUSE + HANG + 1, "a follower leads")


@pytest.mark.parametrize("call", ["read", "allocate"])
def test_equally_sick_nodes_do_not_pass_the_leadership_around(call):
    with cluster(**SMALL_FILES) as (world, names):
        Holder(world, names[:1], 2)
        before = term(world)
        for name in names:
            world.hosts[name].env.hanging.add(call)
        world.run(45)
        assert all(world.hosts[name].node.core.disk_hangs for name in names)
        assert term(world) <= before + 1


@pytest.mark.parametrize("sync", [0.15, 0.45, 1.5, 5.0])
def test_equally_slow_nodes_with_small_files_keep_their_leader(sync):
    with cluster(seed=2, segment=2048, snapshot=1024, keep=10) as (world, names):
        before, longest_queue = term(world), 0
        slow_disks(world, names, sync)
        for step in range(30):
            for number in range(6):  # enough to fill a file in one sync
                name = f"{step}-{number}".ljust(240, "x")
                ask(world, names[0], "lock.acquire", name=name, owner="me", ttl=0.1)
            world.run(sync)
            queue = world.hosts[names[0]].node.raft.proposals.queue
            longest_queue = max(longest_queue, queue.count)
        assert longest_queue > 0
        assert term(world) == before


def test_nodes_whose_reads_hang_still_elect_a_leader():
    with cluster() as (world, (leader, *followers)):
        for name in followers:
            world.hosts[name].env.hanging.add("read")
        nodes = [world.hosts[name].node for name in followers]
        world.until(lambda: all(it.core.disk_hangs for it in nodes), PAUSE + HANG + 1, "reads hang")
        world.kill(leader)
        granted = ask(world, followers[0], "lock.acquire", name="job", owner="me", ttl=10)
        world.until(granted.done, 4, "a write commits")
        assert granted.result().ok


@pytest.mark.parametrize("fault", ["full", "allocate"])
@pytest.mark.parametrize("call", ["read", "sync"])
def test_three_of_five_commit_beside_a_blocked_leader_and_a_sick_follower(fault, call):
    with cluster(size=5, **SMALL_FILES) as (world, (leader, sick, near, *far)):
        holder = Holder(world, [near, *far], outage_time(election_timeout=0.5, sync=0.001))
        world.hosts[sick].env.hanging.add(call)
        world.until(lambda: world.hosts[sick].node.core.disk_hangs, 30, "the follower's disk hangs")
        for name in far:
            world.loop.net.cut(leader, name)
        if fault == "full":
            world.hosts[leader].disk.capacity = world.hosts[leader].disk.used()
        else:
            world.hosts[leader].env.hanging.add(fault)
        holder.check(15)
        assert world.leader() in (near, *far)


@pytest.mark.parametrize("sync", [1.2, 2.0])
def test_busy_leader_hands_over_to_a_follower_that_needs_seconds_to_catch_up(sync):
    with cluster() as (world, (leader, *followers)):
        slow_disks(world, [leader, *followers], sync)
        world.run(6)
        world.hosts[leader].env.hanging.add("sync")
        for number in range(round(12 * sync / 0.2)):
            ask(world, followers[0], "lock.acquire", name=f"job-{number}", owner="me", ttl=1)
            world.run(0.18)
        assert world.leader() in followers


def test_leader_neither_counts_nor_chooses_a_follower_whose_reads_hang():
    with cluster() as (world, (leader, sick, healthy)):
        slow_disks(world, [healthy], 0.08)
        world.hosts[sick].env.hanging.add("read")
        world.run(PAUSE + HANG + 1)
        node = world.hosts[leader].node
        assert available_voters(node.status()) == {leader, healthy}
        with world.loop.host(leader):
            node.transfer(None, lambda _: None)
        assert node.raft.handover.transfer.target == healthy


def test_idle_leader_hands_over_when_only_its_disk_still_hangs_after_a_common_stall():
    with cluster() as (world, (_, *followers)):
        for host in world.hosts.values():
            host.env.hanging.add("sync")
        nodes = [host.node for host in world.hosts.values()]
        world.until(lambda: all(it.core.disk_hangs for it in nodes), 10, "all disks hang")
        for name in followers:
            world.hosts[name].env.end_stall()
        world.until(lambda: world.leader() in followers, 2, "a follower leads")


def test_injected_error_does_not_hang_beyond_the_end_of_its_fault():
    with cluster() as (world, (leader, sick, _)):
        host = world.hosts[sick]
        host.env.hanging.add("sync")
        host.disk.fail_next_sync = True
        world.expect_stop(sick, "Input/output error")
        ask(world, leader, "lock.acquire", name="job", owner="me", ttl=10)
        world.until(lambda: not host.disk.fail_next_sync, 1, "the sync fails")
        heal_member(world, sick)
        world.run(1)
        assert sick in world.alive()
