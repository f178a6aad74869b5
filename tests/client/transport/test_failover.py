"""Client failover in a real three-node cluster."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcoord.client import Client
from tests.cluster.harness import LocalCluster, real_cluster, wait_for


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with real_cluster(tmp_path) as made:
        yield made


def test_a_lock_and_a_wait_outlive_the_leader(cluster: LocalCluster) -> None:
    addresses = [f"127.0.0.1:{cluster.port + number}" for number in range(3)]
    with Client(addresses) as client:
        lock = client.lock("orders", ttl=60, wait=120)
        tokens: list[int] = []

        def second() -> None:
            with lock as grant:
                tokens.append(grant.token)

        waiting = threading.Thread(target=second)
        with lock as grant:
            waiting.start()
            while not lock.contenders()["queue"]:
                pass
            for _ in range(2):
                wait_for(
                    lambda: all(node["phase"] == "ready" for node in cluster.status()["nodes"]),
                    "nodes",
                )
                cluster.run("kill", cluster.status()["leader"])
                grant.ensure_held()
                assert lock.contenders()["holders"][0]["token"] == grant.token
            assert not tokens
        waiting.join(120)
        assert tokens == [grant.token + 1]
