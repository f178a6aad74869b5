"""Three members become five, and three again, while the product's own clients work."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from cluster.harness.child import stop_all
from raftcoord.client import Client
from raftcoord.errors import RaftcoordError
from raftcoord.local.data.layout import free_port
from tests.cluster.harness import CALM, LocalCluster, wait_for
from tests.cluster.helpers import command, roles, shown
from tests.cluster.load import IDLE_PAUSE, ask
from tests.cluster.own_nodes import NodeProcess


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    made = LocalCluster(tmp_path, fake=False)
    made.port = free_port(5)
    made.folder.mkdir()
    (made.folder / "settings.toml").write_text(CALM)
    try:
        made.up()
        yield made
    finally:
        made.close()


@contextmanager
def joined(cluster: LocalCluster, *numbers: int) -> Iterator[None]:
    """Start additional nodes and wait until they are voters."""
    nodes = []
    for number in numbers:
        port = cluster.port + number - 1
        member = f'peer = "127.0.0.1:{port + 10_000}"\nhttp = "127.0.0.1:{port}"\n'
        text = (cluster.folder / "n1.toml").read_text()
        head, members = text.split("[cluster]\n")
        head = head.replace('"n1"', f'"n{number}"')
        head = head.replace(str(cluster.port + 10_000), str(port + 10_000))
        head = head.replace(f"port = {cluster.port}\n", f"port = {port}\n")
        config = cluster.folder / f"n{number}.toml"
        config.write_text(f"{head}[cluster]\n{members}\n[cluster.members.n{number}]\n{member}")
        nodes.append(NodeProcess(cluster.folder, "--config", str(config), "--join"))
    try:
        wait_for(lambda: {f"n{number}" for number in numbers} <= voters(cluster), "votes", 60)
        yield
    finally:
        stop_all(nodes)


def voters(cluster: LocalCluster, number: int = 1) -> set[str]:
    members = ask(cluster.port + number - 1, "GET", "/v1/cluster")["members"]
    return {member["id"] for member in members if member["voter"]}


class Workers:
    """Threads that take and free locks through one client, and one that keeps its lock."""

    def __init__(self, client: Client) -> None:
        self.client, self.done = client, 0
        self.failures: list[RaftcoordError] = []
        self._pause = IDLE_PAUSE
        self._ended = threading.Event()
        self._threads = [threading.Thread(target=self._work, args=(at,)) for at in range(3)]
        self.kept: Any = client.lock("kept", ttl=60).acquire()
        for thread in self._threads:
            thread.start()

    def _work(self, at: int) -> None:
        for number in itertools.count():
            if self._ended.wait(self._pause):
                return
            try:
                with self.client.lock(f"work-{at}-{number % 7}", ttl=60):
                    self.done += 1
            except RaftcoordError as error:
                self.failures.append(error)

    def more(self, count: int = 60) -> None:
        """Run at the full rate for `count` more lock cycles."""
        target = self.done + count
        self._pause = 0.0
        wait_for(lambda: self.done >= target or self.failures, f"{count} more", 60)
        self._pause = IDLE_PAUSE
        assert not self.failures, self.failures[0]

    def end(self) -> None:
        self._ended.set()
        for thread in self._threads:
            thread.join(30)


def test_three_become_five_and_three_again(cluster: LocalCluster) -> None:
    places = ",".join(f"127.0.0.1:{cluster.port + number}" for number in range(5))
    with Client(places) as client:
        workers = Workers(client)
        try:
            workers.more()
            with joined(cluster, 4, 5):
                assert voters(cluster) == {"n1", "n2", "n3", "n4", "n5"}
                workers.more()
                stays, *out = roles(cluster)
                term = ask(cluster.port + stays - 1, "GET", "/v1/status")["term"]
                for number in out:
                    command(cluster, stays, "remove", f"n{number}")
                    workers.more()
                assert voters(cluster, stays) == {f"n{stays}", "n4", "n5"}
                # The removed nodes keep running, but the cluster ignores them.
                workers.more(300)
                assert ask(cluster.port + stays - 1, "GET", "/v1/status")["term"] == term
                cluster.run("stop", str(out[0]))
                cluster.run("stop", str(out[1]))
                workers.more()
                assert not workers.kept.lost.is_set()
                workers.kept.release()
                assert shown(cluster, stays)["problems"] == []
                workers.end()
        finally:
            workers.end()
    assert not workers.failures, workers.failures[0]
