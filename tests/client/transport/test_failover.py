"""Client failover in a real three-node cluster."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcoord.client import Client, KeyChange
from tests.cluster.harness import LocalCluster, real_cluster, wait_for


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with real_cluster(tmp_path) as made:
        yield made


def test_a_lock_a_wait_and_a_mirror_outlive_the_leader(cluster: LocalCluster) -> None:
    addresses = [f"127.0.0.1:{cluster.port + number}" for number in range(3)]
    changes: list[KeyChange] = []
    with Client(addresses, retry_timeout=60) as client:
        mirror = client.keys.mirror(on_change=changes.extend)
        client.keys.put("alive", True, ephemeral=True, ttl=60)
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
            for kills in (1, 2):
                wait_for(
                    lambda: all(node["phase"] == "ready" for node in cluster.status()["nodes"]),
                    "nodes",
                )
                cluster.run("kill", cluster.status()["leader"])
                grant.ensure_held()
                assert lock.contenders()["holders"][0]["token"] == grant.token
                assert client.keys.add("kills", guards=grant) == kills
                mirror.wait_for()
                assert mirror == {"alive": True, "kills": kills}
            assert not tokens
        waiting.join(120)
        assert tokens == [grant.token + 1]
        wait_for(lambda: len(changes) >= 3 and not mirror.is_stale, "the mirror is current")
        assert [change.value for change in changes] == [True, 1, 2]
