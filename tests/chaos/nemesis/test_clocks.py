"""Tests that clock faults on real nodes cause no election, early expiry or data loss."""

from __future__ import annotations

import http.client
import json
import time
from collections.abc import Iterator

import pytest

from chaos.checkers.common.clocks import LEAP, RATE_ERROR, SECOND
from chaos.nemesis import clocks
from chaos.nemesis.clocks import CLOCKS, RATE, ClockJump, FastClock, SlowClock, WallClock
from chaos.nemesis.fault import FaultContext
from chaos.nemesis.faulty.wrapping import control_of
from tests.chaos.nemesis.real_cluster import (
    get,
    real_cluster,
    status,
    targeted_fault,
    verified_load,
)
from tests.cluster.harness import CALM

TTL = 1.0
Patch = pytest.MonkeyPatch


@pytest.fixture(scope="module")
def context(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FaultContext]:
    with real_cluster(tmp_path_factory.mktemp("clocks"), *CLOCKS, settings=CALM) as made:
        yield made


def acquire(context: FaultContext, name: str, ttl: float) -> float:
    """Acquire a lock and return the time of the request."""
    leader = context.nodes.ports[context.leader()]
    connection = http.client.HTTPConnection("127.0.0.1", leader, timeout=60)
    body = json.dumps({"owner": "me", "ttl": ttl})
    asked = time.monotonic()
    connection.request(
        "POST", f"/v1/locks/{name}/acquire", body, {"Content-Type": "application/json"}
    )
    answer = connection.getresponse()
    assert answer.status == 200, answer.read()
    answer.read()
    connection.close()
    return asked


def lived(context: FaultContext, name: str, asked: float) -> float:
    """Return the seconds from the request until the lock is first seen free."""
    port = context.nodes.ports[context.leader()]
    context.wait(lambda: not get(port, f"/v1/locks/{name}")["holders"], f"{name} ends")
    return time.monotonic() - asked


@pytest.mark.parametrize(("kind", "sign"), [(FastClock, 1), (SlowClock, -1)])
def test_leases_survive_one_percent_of_leader_drift(
    context: FaultContext, kind: type[FastClock], sign: int, monkeypatch: Patch
) -> None:
    choose = kind.choose
    monkeypatch.setattr(kind, "choose", lambda self, leader: choose(self, leader=1.0))
    fault = kind(context, 0.1)
    with verified_load(context):
        fault.start()
        rate = control_of(context, fault.node).fields.rate
        assert RATE[0] <= sign * (rate - 1) <= RATE[1] < RATE_ERROR
        asked = acquire(context, f"leased-{kind.name}", TTL)
        assert lived(context, f"leased-{kind.name}", asked) >= TTL * (1 - RATE_ERROR)
        fault.stop()
        assert control_of(context, fault.node).fields.rate == 1.0


def test_follower_clock_jump_causes_no_election(context: FaultContext, monkeypatch: Patch) -> None:
    monkeypatch.setattr(clocks, "JUMP", (10.0, 20.0))  # longer than any election timeout
    fault = targeted_fault(ClockJump, context, monkeypatch, leader=False)
    with verified_load(context) as load:
        leader = context.leader()
        term = status(context, leader)["term"]
        fault.start()
        assert fault.node != leader
        before = status(context, fault.node)["counters"]["elections"]
        load.more(200)
        fault.stop()
        assert status(context, leader)["role"] == "leader"
        assert status(context, leader)["term"] == term
        assert status(context, fault.node)["counters"]["elections"] == before


def test_leader_clock_jump_shortens_leases_within_the_bound(
    context: FaultContext, monkeypatch: Patch
) -> None:
    fault = targeted_fault(ClockJump, context, monkeypatch, leader=True)
    with verified_load(context) as load:
        asked = acquire(context, "leapt", TTL)
        fault.start()
        assert fault.at is not None
        assert lived(context, "leapt", asked) >= TTL * (1 - RATE_ERROR) - LEAP / SECOND
        load.more()
        fault.stop()


def test_wall_clocks_decide_nothing(context: FaultContext) -> None:
    fault = WallClock(context, 0.2)
    with verified_load(context) as load:
        before = {node: status(context, node)["term"] for node in context.nodes.ids}
        asked = acquire(context, "by-the-wall", TTL)
        fault.start()
        assert len({control_of(context, node).fields.wall for node in context.nodes.ids}) == 3
        assert lived(context, "by-the-wall", asked) >= TTL * (1 - RATE_ERROR)
        load.more()
        fault.stop()
        assert {node: status(context, node)["term"] for node in context.nodes.ids} == before
