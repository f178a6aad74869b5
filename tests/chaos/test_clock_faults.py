"""Tests that clock faults on real nodes cause no election, early expiry or data loss."""

from __future__ import annotations

import http.client
import json
import time
from collections.abc import Iterator

import pytest

from chaos.checkers.clocks import LEAP, RATE_ERROR, SECOND
from chaos.nemesis import clocks
from chaos.nemesis.clocks import CLOCKS, RATE, ClockJump, FastClock, SlowClock, WallClock
from chaos.nemesis.fault import Site
from chaos.nemesis.faulty_nodes import control_of
from tests.chaos.real_site import get, judged, of, real_site, status
from tests.cluster.harness import CALM

TTL = 1.0
Patch = pytest.MonkeyPatch


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with real_site(tmp_path_factory.mktemp("clocks"), *CLOCKS, settings=CALM) as made:
        yield made


def acquire(site: Site, name: str, ttl: float) -> float:
    """Acquire a lock and return the time of the request."""
    leader = site.nodes.ports[site.leader()]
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


def lived(site: Site, name: str, asked: float) -> float:
    """Return the seconds from the request until the lock is first seen free."""
    port = site.nodes.ports[site.leader()]
    site.wait(lambda: not get(port, f"/v1/locks/{name}")["holders"], f"{name} ends")
    return time.monotonic() - asked


@pytest.mark.parametrize(("kind", "sign"), [(FastClock, 1), (SlowClock, -1)])
def test_a_leader_whose_clock_is_wrong_by_less_than_one_in_a_hundred_keeps_leases(
    site: Site, kind: type[FastClock], sign: int, monkeypatch: Patch
) -> None:
    choose = kind.choose
    monkeypatch.setattr(kind, "choose", lambda self, leader: choose(self, leader=1.0))
    fault = kind(site, 0.1)
    with judged(site):
        fault.start()
        rate = control_of(site, fault.node).fields.rate
        assert RATE[0] <= sign * (rate - 1) <= RATE[1] < RATE_ERROR
        asked = acquire(site, f"leased-{kind.name}", TTL)
        assert lived(site, f"leased-{kind.name}", asked) >= TTL * (1 - RATE_ERROR)
        fault.stop()
        assert control_of(site, fault.node).fields.rate == 1.0


def test_a_follower_whose_clock_jumps_leads_nobody(site: Site, monkeypatch: Patch) -> None:
    monkeypatch.setattr(clocks, "JUMP", (10.0, 20.0))  # longer than any election timeout
    fault = of(ClockJump, site, monkeypatch, leader=False)
    with judged(site) as load:
        leader = site.leader()
        term = status(site, leader)["term"]
        fault.start()
        assert fault.node != leader
        before = status(site, fault.node)["counters"]["elections"]
        load.more(200)
        fault.stop()
        assert status(site, leader)["role"] == "leader"
        assert status(site, leader)["term"] == term
        assert status(site, fault.node)["counters"]["elections"] == before


def test_a_leader_whose_clock_jumps_shortens_leases_by_no_more_than_the_judges_know(
    site: Site, monkeypatch: Patch
) -> None:
    fault = of(ClockJump, site, monkeypatch, leader=True)
    with judged(site) as load:
        asked = acquire(site, "leapt", TTL)
        fault.start()
        assert fault.at is not None
        assert lived(site, "leapt", asked) >= TTL * (1 - RATE_ERROR) - LEAP / SECOND
        load.more()
        fault.stop()


def test_wall_clocks_decide_nothing(site: Site) -> None:
    fault = WallClock(site, 0.2)
    with judged(site) as load:
        before = {node: status(site, node)["term"] for node in site.nodes.ids}
        asked = acquire(site, "by-the-wall", TTL)
        fault.start()
        assert len({control_of(site, node).fields.wall for node in site.nodes.ids}) == 3
        assert lived(site, "by-the-wall", asked) >= TTL * (1 - RATE_ERROR)
        load.more()
        fault.stop()
        assert {node: status(site, node)["term"] for node in site.nodes.ids} == before
