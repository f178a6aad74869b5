"""Leases survive a node that is slow but alive."""

from __future__ import annotations

import time

from raftcoord.client import Client
from tests.client.harness import InspectedCluster
from tests.client.proxy import FaultyProxy


def test_late_renewals_count_although_reconnecting_is_slow_too(cluster: InspectedCluster) -> None:
    def delay(method: str, path: str) -> None:
        time.sleep(0.6)  # longer than one attempt may take

    with (
        FaultyProxy(cluster.address) as proxy,
        Client(proxy.address) as client,
        client.lock("a", ttl=3) as grant,
    ):
        (lease,) = client._core.leases._renewers
        first_deadline, proxy.plan = lease.deadline, delay
        cluster.until(lambda _: lease.renewed_at > first_deadline or not lease.remaining())
        proxy.work()
        assert grant.extend() > 0


def test_a_session_is_usable_if_its_opening_outlasts_its_ttl(cluster: InspectedCluster) -> None:
    opening = ("POST", "/v1/sessions")

    def delay(*request: str) -> None:
        if request == opening:
            time.sleep(2.0)

    with FaultyProxy(cluster.address) as proxy, Client(proxy.address) as client:
        proxy.plan = delay
        with client.lock("a", ttl=2, wait=0):
            assert proxy.requests.count(opening) == 1
