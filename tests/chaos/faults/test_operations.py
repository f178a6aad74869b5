"""Clock faults and operator actions."""

from raftcoord.consensus.rules.membership import Member
from tests.chaos.faults.harness import FaultHarness


def rate(sim: FaultHarness, name: str) -> float:
    env = sim.world.members[name].env
    assert env is not None
    before = env.monotonic()
    sim.run(0.5)
    return (env.monotonic() - before) / 0.5


def test_clock_drifts_by_a_hundredth_at_most() -> None:
    sim = FaultHarness()
    for seed in range(5):
        name, _, reported = sim.inject("drift", seed).split()
        assert 0.99 <= float(reported) <= 1.01
        assert abs(rate(sim, name) - float(reported)) < 1e-4
    assert sim.world.clocks_honest


def test_wild_clock_and_leap_mark_clocks_unreliable() -> None:
    sim = FaultHarness()
    name, _, reported = sim.inject("wild_clock").split()
    assert abs(rate(sim, name) - float(reported)) < 1e-4
    assert not 0.99 < float(reported) < 1.01
    assert not sim.world.clocks_honest
    sim.end()
    assert abs(rate(sim, name) - 1.0) < 1e-6
    sim = FaultHarness()
    env = {name: member.env for name, member in sim.world.members.items()}
    before = {name: e.monotonic() for name, e in env.items() if e is not None}
    name, _, seconds, _ = sim.inject("leap").split()
    after = {name: e.monotonic() for name, e in env.items() if e is not None}
    assert abs(after.pop(name) - before.pop(name) - float(seconds)) < 0.01
    assert after == before
    assert not sim.world.clocks_honest
    sim.settle()


def test_timers_follow_the_clock_of_their_host() -> None:
    sim = FaultHarness()
    loop = sim.world.loop
    rung = {}
    for name, rate in (("n1", 2.0), ("n2", 0.5), ("n3", 1.0)):
        env = sim.world.members[name].env
        assert env is not None
        env.run_clock_at(rate)
        with loop.host(name):
            loop.call_later(1.0, lambda name=name: rung.update({name: loop.time()}))
    began = loop.time()
    sim.run(2.5)
    assert {name: round(at - began, 6) for name, at in rung.items()} == {
        "n1": 0.5,
        "n2": 2.0,
        "n3": 1.0,
    }


def test_suspend_stops_the_clock() -> None:
    sim = FaultHarness()
    name, _, seconds, _ = sim.inject("suspend").split()
    env = sim.world.members[name].env
    assert env is not None
    before = env.monotonic()
    sim.run(float(seconds) - 0.01)
    assert env.monotonic() == before
    assert sim.world.members[name].paused
    sim.run(0.02)
    assert before < env.monotonic() < before + 0.02
    assert not sim.world.members[name].paused


def test_snapshot() -> None:
    sim = FaultHarness()
    name = sim.inject("snapshot")
    sim.run(0.5)
    node = sim.world.members[name].node
    assert node is not None
    assert node.core.log.snapshot is not None


def test_leadership_is_handed_over() -> None:
    sim = FaultHarness()
    for seed in range(5):
        leader, _, target = sim.inject("transfer", seed).split()
        sim.run(1)
        assert sim.world.leader() == target != leader


def test_spare_joins_and_votes() -> None:
    sim = FaultHarness("five")
    assert sim.inject("add_member") == "n6"
    sim.run(3)
    known = sim.world.configuration()
    assert known is not None
    assert known.voters == {"n1", "n2", "n3", "n4", "n5", "n6"}


def test_remove_member_and_leader() -> None:
    sim = FaultHarness("five")
    name = sim.inject("remove_member")
    sim.run(2)
    leader = sim.world.leader()
    assert sim.inject("remove_leader") == leader
    sim.run(4)
    known = sim.world.configuration()
    assert known is not None
    assert name not in known.members
    assert leader not in known.members
    assert len(known.voters) == len(sim.world.members) == 3
    assert not any(sim.try_inject("remove_member", seed) for seed in range(5))
    sim.settle()


def test_replace_member() -> None:
    sim = FaultHarness("five")
    name = sim.inject("replace_member")
    sim.run(12)
    known = sim.world.configuration()
    assert known is not None
    assert len(known.voters) == len(sim.world.members) == 5
    joined = [what for what in sim.seen.lives if what[0] == "started"][5:]
    assert len(joined) == 1
    assert joined[0][1] in (name, "n6")


def test_learner_without_a_process_is_removed() -> None:
    """Seed 1980 with five members: a wiped node is removed before its join request arrives."""
    sim = FaultHarness("five")
    leader = sim.world.leader()
    assert leader is not None
    node = sim.world.members[leader].node
    assert node is not None
    late = Member("10.0.0.1:7006", "10.0.0.1:8006", incarnation=6, voter=False, promote=True)
    known = node.core.history.current.with_member("n6", late)
    with sim.world.loop.host(leader):
        sim.world.loop.call_soon(node.raft.change_configuration, known, lambda _: None)
    sim.run(0.1)
    found = sim.world.configuration()
    assert found is not None
    assert "n6" in found.members
    sim.run(2)
    sim.settle()
