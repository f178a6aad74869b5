"""Sessions: which TTLs share one, when an idle one is closed, and why one has expired."""

from __future__ import annotations

import ctypes
import logging
import time
from itertools import pairwise

import pytest

from raftcoord.client import Client, LockLost, leases
from raftcoord.client.leases import Lease
from raftcoord.client.options import MAX_TTL, MIN_TTL
from raftcoord.client.session_ttls import MAX_OTHER_TTLS, ROUND_TTLS
from tests.client.harness import WAIT_TIMEOUT, Driver, InspectedCluster


def session_ttls(cluster: InspectedCluster) -> list[float]:
    """Return the TTL of each open session, in seconds."""
    return sorted(
        cluster.do(lambda server: [one.ttl / 1_000 for one in server.machine.sessions.page()])
    )


def test_computed_ttls_share_sessions_and_round_ones_stay_exact(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        async def lease_for(ttl: float) -> float:
            async with driver.inside(driver.client.lock(f"l{ttl}", ttl=ttl)) as grant:
                return float(grant._held.lease.ttl)

        fractions = [30 + number / 7 for number in range(1, 7)]
        running = [driver.spawn(lambda ttl=ttl: lease_for(ttl)) for ttl in fractions]
        for each in running:
            await driver.join(each)
        assert len(session_ttls(driver.cluster)) == 2
        assert await lease_for(13) == 13
        for ttl in range(61, 120):
            assert 0.75 * ttl < await lease_for(ttl) <= ttl
        assert len(set(session_ttls(driver.cluster)) - ROUND_TTLS) == MAX_OTHER_TTLS
        for ttl in (13, 7, 45, 300, 3_600, 86_400):
            assert await lease_for(ttl) == ttl

    driver.run(scenario)


def test_rounding_shortens_a_ttl_by_less_than_a_quarter() -> None:
    steps = sorted(ROUND_TTLS)
    assert (steps[0], steps[-1]) == (MIN_TTL, MAX_TTL)
    assert all(lower >= 0.75 * upper for lower, upper in pairwise(steps))


def test_an_idle_session_is_closed_long_before_its_ttl(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "CHECK_INTERVAL", 0.02)
    with Client(cluster.address) as client, client.lock("kept", ttl=600):
        client.lock("a", ttl=3_600.5).acquire().release()
        monkeypatch.setattr(leases, "IDLE_TIMEOUT", 0.0)
        cluster.until(lambda server: len(server.machine.sessions.page()) == 1)
        monkeypatch.undo()
        with client.lock("a", ttl=70.5):  # the closed session no longer counts as in use
            assert session_ttls(cluster) == [70.5, 600]


def test_a_call_that_holds_the_gil_is_named_as_the_cause(
    cluster: InspectedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    with Client(cluster.address) as client, client.ring("r").join("m", ttl=2):
        grants = [client.lock("a", ttl=2).acquire(), client.election("e").lead(ttl=2).acquire()]
        ctypes.PyDLL(None).usleep(2_100_000)
        for grant in grants:
            with pytest.raises(LockLost, match="this process was stalled"):
                grant.ensure_held()
            assert grant.lost.wait(WAIT_TIMEOUT)
            with pytest.raises(LockLost, match="this process was stalled"):
                grant.ensure_held()
    assert any(
        record.levelno == logging.WARNING and "this process was stalled" in record.getMessage()
        for record in caplog.records
    )


@pytest.mark.parametrize(
    ("turns", "is_stall"),
    [
        pytest.param([(5, 5), (2.5, 2.5), (2.5, 2.5), (5, 5)], False, id="no response"),
        pytest.param([(5, 6), (2.5, 2.5), (6.5, 6.5)], False, id="no response and a short stall"),
        pytest.param([(5, 20)], True, id="one stall"),
        pytest.param([(5, 8), (0.5, 4), (0.5, 4)], True, id="several stalls"),
    ],
)
def test_only_a_long_stall_is_blamed(
    monkeypatch: pytest.MonkeyPatch, turns: list[tuple[float, float]], is_stall: bool
) -> None:
    """Each turn is the planned and the actual seconds until the renewing task runs again."""
    clock = [time.monotonic()]
    monkeypatch.setattr(leases, "now", lambda: clock[0])
    lease = Lease(1, 15, clock[0])
    lease.expect_turn(within=1)
    clock[0] += 10  # a stall that the lease survives is not blamed later
    lease.expect_turn(within=0)
    lease.renewed(clock[0])
    for planned, actual in turns:
        lease.expect_turn(within=planned)
        clock[0] += actual
    lease.end("the cluster ended its session")
    assert ("this process was stalled" in lease.loss_reason()) == is_stall
