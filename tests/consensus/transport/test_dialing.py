"""Reconnection latency and dial rate, measured exactly in virtual time."""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from chaos.simulation.runtime.loop import VirtualLoop
from raftcoord.consensus.transport.transport import PeerAddress, PeerNode, PeerTransport

PORTS = {"n1": 7001, "n2": 7002, "n3": 7003}


class SeededEnvironment:
    """Clock and randomness of the virtual world."""

    def __init__(self, loop: VirtualLoop, seed: int) -> None:
        self.monotonic = loop.time
        self._random = random.Random(seed)
        self.random = self._random.random
        self.random_bytes = self._random.randbytes


class Member:
    """One process of a member, on its virtual host."""

    def __init__(self, cluster: "VirtualCluster", name: str, boot: int) -> None:
        self.name = name
        self.events: list[tuple[float, str, Any]] = []
        loop = cluster.loop
        with loop.host(name):
            self.net = PeerTransport(
                SeededEnvironment(loop, boot),  # type: ignore[arg-type]
                cluster="blue",
                node=name,
                incarnation=1,
                boot=boot,
                secret=b"secret",
                on_wake=lambda: None,
            )
            record = self.events.append
            self.net.setOnNodeConnectedCallback(lambda n: record((loop.time(), "linked", n.id)))
            self.net.setOnNodeDisconnectedCallback(lambda n: record((loop.time(), "lost", n.id)))
            self.net.setOnMessageReceivedCallback(lambda n, m: record((loop.time(), n.id, m)))
            for other, port in PORTS.items():
                if other != name:
                    self.net.add_peer(other, PeerAddress("127.0.0.1", port))
            loop.create_task(self.net.listen("127.0.0.1", PORTS[name]))

    def last(self, what: str) -> float:
        """Return the time of the last event of this kind."""
        return max(time for time, event, _ in self.events if event == what)

    def times(self, what: str) -> int:
        """Return the number of events of this kind."""
        return sum(event == what for _, event, _ in self.events)


class VirtualCluster:
    """Three members on three hosts."""

    def __init__(self, seed: int) -> None:
        self.loop = VirtualLoop(seed)
        self.lives = 0
        self.members: dict[str, Member] = {}

    def start(self, *names: str) -> None:
        for name in names:
            self.lives += 1
            self.members[name] = Member(self, name, self.lives)
        self.run(0)

    def run(self, seconds: float) -> None:
        self.loop.run_until(self.loop.time() + seconds)

    def linked(self) -> bool:
        """Return whether all live members are connected to each other."""
        alive = [name for name in self.members if self.loop.is_alive(name)]
        return all(set(alive) - {name} <= set(self.members[name].net.connected) for name in alive)

    @contextmanager
    def within(self, seconds: float) -> Iterator[None]:
        """Assert that all members are connected within `seconds` after the block."""
        yield
        assert self.loop.run_until_condition(self.linked, seconds)


SEEDS = range(20)


@pytest.mark.parametrize("seed", SEEDS)
def test_members_that_start_together_are_linked_at_once_and_stay(seed: int):
    cluster = VirtualCluster(seed)
    with cluster.within(0.05):
        cluster.start("n1", "n2", "n3")
    cluster.run(5)
    for member in cluster.members.values():
        assert (member.times("linked"), member.times("lost")) == (2, 0)
        assert member.net.counters["refused_closed"] + member.net.counters["calls"] < 10
    assert cluster.loop.net.connections("n1", "n2") == 1


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("name", ["n1", "n2", "n3"])
def test_a_member_that_comes_back_after_long_is_linked_in_a_tenth_of_a_second(seed: int, name: str):
    cluster = VirtualCluster(seed)
    cluster.start("n1", "n2", "n3")
    cluster.run(5)
    cluster.loop.kill(name)
    began = cluster.loop.time()
    cluster.run(20)
    for other in cluster.members.values():
        if other.name != name:
            assert other.last("lost") - began < 0.002, "a crash is reported at once"
            calls = other.net.counters["calls"]
            assert calls < 2 + 20 / 0.5 + 10, "dead peers are dialed about once a second"
    with cluster.within(0.1):
        cluster.start(name)
    cluster.run(5)
    for other in cluster.members.values():
        assert other.times("linked") - other.times("lost") == 2


@pytest.mark.parametrize("seed", SEEDS)
def test_a_broken_connection_is_back_at_once(seed: int):
    cluster = VirtualCluster(seed)
    cluster.start("n1", "n2", "n3")
    cluster.run(5)
    cluster.loop.net.reset("n1", "n2")
    cluster.run(0.001)
    with cluster.within(0.02):
        pass
    cluster.run(1)
    assert cluster.members["n1"].times("lost") == cluster.members["n2"].times("lost") == 1


@pytest.mark.parametrize("seed", SEEDS)
def test_when_only_the_higher_id_can_call_it_does(seed: int):
    """The lower id does not know the other's address."""
    cluster = VirtualCluster(seed)
    cluster.start("n1", "n2")
    cluster.run(1)
    cluster.members["n1"].net.drop_peer("n2")
    cluster.loop.net.reset("n1", "n2")
    cluster.run(0.01)
    assert list(cluster.members["n2"].net.connected) == []
    with cluster.within(0.5):
        pass


@pytest.mark.parametrize("seed", SEEDS)
def test_flapping_connections_back_off(seed: int):
    cluster = VirtualCluster(seed)
    cluster.start("n1", "n2")
    for _ in range(1000):
        cluster.run(0.01)
        cluster.loop.net.reset("n1", "n2")
    assert sum(member.net.counters["calls"] for member in cluster.members.values()) < 100
    with cluster.within(2):
        pass


@pytest.mark.parametrize("seed", SEEDS)
def test_members_reconnect_after_cuts_pauses_and_kills(seed: int):
    """No message of an old process or connection may arrive after one of a newer."""
    cluster = VirtualCluster(seed)
    cluster.start(*PORTS)
    dice = random.Random(seed)
    count = 0
    for _ in range(60):
        one, other = dice.sample(sorted(PORTS), 2)
        fault = dice.choice(["cut", "heal", "reset", "pause", "kill", "slow", "none"])
        if fault == "cut":
            cluster.loop.net.cut(one, other, both=dice.random() < 0.5)
        elif fault == "heal":
            cluster.loop.net.heal_all()
        elif fault == "reset":
            cluster.loop.net.reset(one, other)
        elif fault == "slow":
            cluster.loop.net.slow(one, other, dice.random())
        elif fault == "pause":
            cluster.loop.pause(one)
            cluster.run(dice.random() * 3)
            cluster.loop.resume(one)
        elif fault == "kill":
            cluster.loop.kill(one)
            cluster.run(dice.random() * 3)
            cluster.start(one)
        for member in cluster.members.values():
            for name in PORTS:
                if name != member.name:
                    count += 1
                    member.net.send(PeerNode(name), {"life": member.net._me.boot, "n": count})
            member.net.flush()
        cluster.run(dice.random())
    cluster.loop.net.heal_all()
    with cluster.within(15):
        pass
    cluster.run(15)
    assert cluster.linked()
    for member in cluster.members.values():
        for name in PORTS:
            heard = [
                (message["life"], message["n"])
                for _, source, message in member.events
                if source == name
            ]
            assert heard == sorted(set(heard))


def test_the_same_seed_is_the_same_run():
    def trace() -> tuple[int, int]:
        cluster = VirtualCluster(5)
        cluster.start(*PORTS)
        cluster.run(2)
        cluster.loop.kill("n2")
        cluster.run(2)
        return cluster.loop.net.trace, cluster.loop.steps

    assert trace() == trace()
