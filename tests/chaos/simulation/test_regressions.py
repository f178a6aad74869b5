"""Scripted regression tests for bugs that random faults trigger too rarely for a mutation."""

from chaos.simulation.cluster.world import World
from chaos.simulation.faults.data_loss import may_lose
from chaos.simulation.profiles import PROFILES, replace
from raftcoord.consensus.node import Node, Outcome


def quiet_world(members: int) -> World:
    """Start a cluster without faults or clients."""
    world = World(1, profile=replace(PROFILES["five"], members=members, spares=0, clients=0))
    world.begin()
    world.until(lambda: _settled(world), 10, "all members apply the leader's first entry")
    return world


def _settled(world: World) -> bool:
    leader = world.leader()
    if leader is None or len(world.alive()) < len(world.members):
        return False
    applied = node(world, leader).applied
    return applied > 1 and {node(world, name).applied for name in world.members} == {applied}


def node(world: World, name: str) -> Node:
    found = world.members[name].node
    assert found is not None
    return found


def cut(world: World, names: list[str], others: list[str]) -> None:
    for name in names:
        for other in others:
            if name != other:
                world.loop.net.cut(name, other)


def knows(world: World, name: str, learner: str) -> bool:
    """Return whether the member's latest configuration has the learner's new incarnation."""
    members = node(world, name).core.history.current.members
    return learner in members and members[learner].incarnation != 0


def test_no_data_is_lost_while_a_voter_has_an_empty_log() -> None:
    world = World(1, profile=replace(PROFILES["five"], members=3, spares=0, clients=0))
    cut(world, ["n3"], ["n1", "n2"])
    cut(world, ["n1", "n2"], ["n3"])
    world.begin()
    world.until(lambda: world.leader() is not None, 10, "n1 and n2 have a leader")
    world.run(1.0)
    assert not may_lose(world, "n1")
    world.kill("n3")
    assert not may_lose(world, "n1")
    world.loop.net.heal_all()
    world.start("n3")
    world.until(lambda: may_lose(world, "n1"), 30, "n3 has caught up")
    world.kill("n3")
    assert may_lose(world, "n1")
    world.loop.close()


def test_wiped_member_retries_an_uncommitted_join() -> None:
    world = quiet_world(5)
    leader = world.leader()
    assert leader is not None
    wiped = next(name for name in sorted(world.members) if name != leader)
    others = [name for name in sorted(world.members) if name not in (leader, wiped)]
    world.wipe(wiped)
    world.start(wiped)
    # Only the leader and the wiped member get the entry that adds it; then they are partitioned.
    world.until(lambda: world.members[wiped].node is not None, 5, "the wiped member runs")
    cut(world, [leader], others)
    cut(world, [wiped], others)
    world.until(
        lambda: knows(world, wiped, wiped), 5, "the wiped member sees the entry that adds it"
    )
    assert not any(knows(world, name, wiped) for name in others)
    cut(world, [leader], [wiped])
    world.until(lambda: world.leader() in others, 10, "the others have a leader")
    # Otherwise, its earlier requests would arrive after the partition, and it would need no retry.
    for name in others:
        world.loop.net.reset(wiped, name)
    world.run(0.1)
    world.loop.net.heal_all()

    world.until(node(world, wiped).core.is_voter, 30, "the wiped member votes again")
    assert all(knows(world, name, wiped) for name in others)
    world.loop.close()


def test_keepalive_counts_from_its_request_while_commits_stall() -> None:
    """While commits stall, an overdue lease must not hold back the timestamps of keepalives.

    Otherwise a session expires up to seconds earlier than its keepalives promised.
    """
    world = quiet_world(3)
    leader = world.leader()
    assert leader is not None
    down, full = (name for name in world.members if name != leader)
    space = node(world, full).core.log._preallocator
    promised: list[float] = []
    over: list[float] = []

    async def holder() -> None:
        agent = world.clients.agent("holder", nodes=(leader,))
        session = (await agent.ask("session.open", ttl=2.0)).answer["id"]
        await agent.ask("lock.acquire", name="due meanwhile", owner="o", ttl=0.3)
        world.kill(down)
        work, space.work, space.full = space.work, lambda: None, True

        def free_space() -> None:
            space.full, space.work = False, work

        world.loop.later(world.loop.time() + 2.3, free_space)
        keeping = [world.loop.create_task(keep(number, session)) for number in range(6)]
        for task in keeping:
            await task
        while (await agent.ask("session.read", id=session)).ok:
            await agent.pause(0.02)
        over.append(world.loop.time())

    async def keep(number: int, session: int) -> None:
        agent = world.clients.agent(f"keeper{number}", nodes=(leader,))
        await agent.pause(0.4 + 0.3 * number)
        asked = world.loop.time()
        if (await agent.ask("session.keepalive", id=session)).ok:
            promised.append(asked + 2.0)

    with world.loop.host("caller"):
        task = world.loop.create_task(holder())
    world.until(task.done, 20, "the session ends")
    assert len(promised) > 3
    assert over[0] >= max(promised)
    world.loop.close()


def test_member_removed_during_a_partition_does_not_rejoin() -> None:
    """The member holds the entry that added it, but does not know that it is committed."""
    world = quiet_world(5)
    leader = world.leader()
    assert leader is not None
    removed = next(name for name in sorted(world.members) if name != leader)
    others = [name for name in sorted(world.members) if name != removed]
    world.wipe(removed)
    world.start(removed)
    world.until(lambda: world.members[removed].node is not None, 5, "the wiped member runs")
    world.until(lambda: knows(world, removed, removed), 5, "it sees the entry that adds it")
    cut(world, [removed], others)
    world.run(1.0)
    world.kill(removed)
    reports: list[Outcome] = []
    with world.loop.host(leader):
        node(world, leader).remove(removed, reports.append)
    world.until(lambda: bool(reports), 5, "it is removed")
    assert reports[0].kind == "applied"
    world.loop.net.heal_all()
    world.start(removed)
    linked = lambda: removed in node(world, leader)._net.connected  # noqa: E731
    world.until(linked, 20, "it is connected again")
    world.run(5.0)
    assert removed not in node(world, leader).core.history.current.members
    world.loop.close()
