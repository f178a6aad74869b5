"""A cluster with a full budget rejects new work, survives a restart, and recovers."""

from contextlib import closing
from pathlib import Path

from tests.cluster.harness import wait_for
from tests.cluster.own_nodes import NAMES, OwnNodes

ACQUIRE = {"owner": "me", "ttl": 3_600, "meta": {"text": "x" * 4_000}}


def test_full_cluster_restarts_from_a_snapshot_and_recovers(tmp_path: Path) -> None:
    with closing(OwnNodes(tmp_path)) as nodes:
        nodes.configure()
        nodes.start(*NAMES, flags=("--init",))
        nodes.ready(*NAMES)
        wait_for(lambda: all(nodes.status(name)["level"] >= 4 for name in NAMES), "level 4")
        assert nodes.command("budget", "set", "--memory", "1MiB").exit_code == 0

        leader = nodes.leader()

        def acquire(name: str):
            return nodes.ask(leader, f"/v1/locks/{name}/acquire", ACQUIRE)

        tokens: list[int] = []
        while (response := acquire(str(len(tokens))))[0] == 200:
            tokens.append(response[1]["token"])
            assert len(tokens) < 300
        assert response[0] == 429
        assert "raftcoord budget set --memory" in response[1]["detail"]

        for name in NAMES:
            saved = nodes.command("snapshot", "save", str(tmp_path / "backup"), at=[name])
            assert saved.exit_code == 0, saved.output
        nodes.stop(*NAMES)
        nodes.start(*NAMES)
        nodes.ready(*NAMES)
        leader = nodes.leader()
        assert acquire("more")[0] == 429

        for number, token in enumerate(tokens[:5]):
            release = {"owner": "me", "token": token}
            assert nodes.ask(leader, f"/v1/locks/{number}/release", release)[0] == 200
        assert acquire("more")[0] == 200
        assert not any(nodes.status(name)["alarms"] for name in NAMES)
