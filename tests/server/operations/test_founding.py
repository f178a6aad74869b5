"""What the first leader records in the first command, on whole nodes in virtual time."""

from dataclasses import replace

import pytest
from multidict import CIMultiDict

from chaos.simulation.cluster import members
from chaos.simulation.cluster.processes import Processes
from raftcoord.commands import LEVELS, Levels
from raftcoord.commands.versions import BEGINS_CLOSED
from raftcoord.server.handling.request import Request

OLDER = Levels(*LEVELS.steps[: BEGINS_CLOSED - 1])
NAMES = ("n1", "n2", "n3")


class Cluster(Processes):
    """Three hosts whose nodes have not started yet."""

    def __init__(self, seed: int = 1, start_as: members.Start = "init") -> None:
        super().__init__(seed, members=3, spares=0, sync=(0.001, 0.002), observers=())
        for host in self.hosts.values():
            host.start_as = start_as

    def up(self, *names: str) -> None:
        def is_ready() -> bool:
            nodes = [self.hosts[name].node for name in names]
            return all(node is not None and node.status().ready for node in nodes)

        for name in names:
            self.start(name)
        assert self.loop.run_until_condition(is_ready, 30)
        self.raise_violation()

    def lock(self, name: str) -> tuple[int, int | None]:
        """Acquire a lock at a node without a credential; return the status and the token."""
        key = f"{name}-{self.hosts[name].life}"
        request = Request("GET", f"/lock?key={key}&expire=1&value=v", CIMultiDict())
        with self.loop.host(name):
            task = self.loop.create_task(self.hosts[name].process.app.handle(request))
            self.loop.run_until_complete(task)
        return task.result().status, task.result().value.get("token")


def configure(monkeypatch: pytest.MonkeyPatch, http: dict, **settings: object) -> None:
    """Change the configuration of the simulated nodes."""
    create = members.Config

    def changed(**given):
        return create(**given | {"http": replace(given["http"], **http)}, **settings)

    monkeypatch.setattr(members, "Config", changed)


@pytest.mark.parametrize(
    ("http", "status"),
    [
        ({"host": "0.0.0.0"}, 401),
        ({"host": "0.0.0.0", "anonymous": True}, 200),
        ({"host": "127.0.0.1"}, 200),
    ],
)
def test_a_new_cluster_is_closed_beyond_loopback(monkeypatch, http: dict, status: int) -> None:
    configure(monkeypatch, http)
    cluster = Cluster()
    cluster.up(*NAMES)
    assert [cluster.lock(name)[0] for name in NAMES] == [status] * 3
    cluster.wipe("n3")
    cluster.up("n3")
    assert cluster.lock("n3")[0] == status


def test_a_connected_older_member_gets_a_first_command_that_it_can_apply(monkeypatch) -> None:
    configure(monkeypatch, {"host": "0.0.0.0"})
    cluster = Cluster()
    cluster.hosts["n2"].levels = OLDER
    cluster.hosts["n2"].election_timeout *= 10  # so that the newer build founds the cluster
    cluster.up("n1", "n2")
    assert cluster.leader() == "n1"
    assert [cluster.lock(name)[0] for name in ("n1", "n2")] == [200, 200]
    assert cluster.hosts["n2"].machine.founding.base is not None, "the ids start at random"


def test_an_older_member_of_a_closed_cluster_is_told_to_upgrade(monkeypatch) -> None:
    """It would admit everyone."""
    configure(monkeypatch, {"host": "0.0.0.0"})
    cluster = Cluster()
    cluster.hosts["n3"].levels = OLDER
    cluster.up("n1", "n2")
    cluster.up("n3")
    assert cluster.hosts["n3"].runs is not OLDER, "the simulated operator follows its message"
    assert cluster.lock("n3")[0] == 401


def test_tokens_of_auto_exceed_those_of_a_cluster_that_lost_its_data() -> None:
    cluster = Cluster(start_as="auto")
    cluster.up(*NAMES)
    _, before = cluster.lock("n1")
    cluster.rejoin_as = "auto"
    for name in NAMES:
        cluster.wipe(name)
    cluster.up(*NAMES)
    assert 10**15 < before < cluster.lock("n1")[1] < 2**53


@pytest.mark.parametrize(("start_as", "is_set"), [("init", False), ("auto", True)])
def test_tokens_otherwise_start_at_the_setting(monkeypatch, start_as, is_set: bool) -> None:
    configure(monkeypatch, {}, first_token=1, has_first_token=is_set)
    cluster = Cluster(start_as=start_as)
    cluster.up(*NAMES)
    assert cluster.lock("n1") == (200, 1)
