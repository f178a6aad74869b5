"""Intruders that speak the peer protocol, and the peer authentication judge."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from chaos.simulation.faults.garbage import HOST
from chaos.simulation.judges.service.peer_identity import PeerIdentity
from chaos.simulation.outcome import Step
from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.simulate import simulate
from chaos.simulation.violation import Violation
from raftcoord.consensus.transport.handshake import Handshake
from tests.chaos.faults.harness import FaultHarness


def refused(sim: FaultHarness) -> int:
    return sum(
        member.node.status().counters["refused_secret"]
        for member in sim.world.members.values()
        if member.node is not None
    )


def test_intruder_is_rejected_without_an_election() -> None:
    sim = FaultHarness()
    leader, terms = sim.world.leader(), set()
    for seed in range(8):
        before, report = refused(sim), sim.inject("intruder", seed)
        sim.run(3.1)  # all intruders are gone by then
        assert refused(sim) - before == int(report.split()[1]), report
        terms |= {m.node.core.term for m in sim.world.members.values() if m.node is not None}
    assert sim.world.leader() == leader
    assert len(terms) == 1
    sim.end()
    assert not sim.world.loop.is_alive(HOST)
    sim.settle()


def test_accepted_intruder_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    calm = replace(PROFILES["three"], seconds=4.0, http_every=0)
    steps = [Step(2.0, "intruder", 1)]
    assert simulate(1, calm, steps=steps).broken is None
    monkeypatch.setattr(Handshake, "_check_proof", lambda *_: None)
    broken = simulate(1, calm, steps=steps).broken
    assert broken is not None
    assert broken.judge == "strangers"


def world(name: str, caller: str, *, linked: bool = True) -> Any:
    """Return a world in which n1's link to `name` really ends at `caller`."""
    end = SimpleNamespace(peer=SimpleNamespace(host=SimpleNamespace(name=caller)))
    link = SimpleNamespace(is_linked=linked, _transport=end)
    net = SimpleNamespace(_links={name: link})
    up, down = SimpleNamespace(node=SimpleNamespace(_net=net)), SimpleNamespace(node=None)
    return SimpleNamespace(hosts={"n1": up, "n2": down})


@pytest.mark.parametrize(("name", "caller"), [("n2", HOST), ("n2", "n3"), ("n3", "c1")])
def test_misidentified_peer_is_a_violation(name: str, caller: str) -> None:
    judge, bad = PeerIdentity(), world(name, caller)
    judge.began(bad)
    with pytest.raises(Violation, match=f"n1 authenticated {caller} as {name}"):
        judge.tick(1.0, bad)
    with pytest.raises(Violation, match=f"n1 authenticated {caller} as {name}"):
        judge.delivered(1.0, HOST, "n1", 0.9, b"x")


def test_real_peers_and_unauthenticated_connections_are_valid() -> None:
    for good in (world("n2", "n2"), world("n2", HOST, linked=False)):
        judge = PeerIdentity()
        judge.began(good)
        judge.tick(1.0, good)
        judge.delivered(1.0, HOST, "n1", 0.9, b"x")
        judge.delivered(1.0, HOST, "n2", 0.9, b"x")
        judge.delivered(1.0, "n2", "n1", 0.9, b"x")
        judge.delivered(1.0, "n1", "c1", 0.9, b"x")
