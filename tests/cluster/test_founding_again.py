"""Real nodes that found a cluster in place of an earlier one, or together with a released build."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from raftcoord.cli import main
from raftcoord.client import Client
from raftcoord.errors import RevisionForgotten, UnknownVersion
from raftcoord.local.data.layout import free_port
from tests.cluster.harness import wait_for
from tests.cluster.own_nodes import NAMES, NodeProcess, OwnNodes, request
from tests.released import (
    V0_1_0B,
    V0_8_0,
    Release,
    each_release_since,
    latest_release,
    released_build,
)


def open_session(port: int) -> int:
    return int(request(port, "/v1/sessions", {"ttl": 600})[1]["id"])


@pytest.mark.parametrize(
    ("flag", "names"),
    [("--init", NAMES[:2]), pytest.param("--auto", NAMES, marks=pytest.mark.slow)],
    ids=["init-by-a-majority", "auto"],
)
def test_a_client_of_the_lost_cluster_loses_its_lock_and_resyncs(
    nodes: OwnNodes, flag: str, names: tuple[str, ...]
) -> None:
    address = f"127.0.0.1:{nodes.ports['n1'][1]}"
    nodes.start(*names, flags=(flag,))
    nodes.ready(*names)
    with Client(address) as old:
        for member in "abc":
            old._core.request("PUT", f"/v1/rings/r/members/{member}", {})
        ring = old.ring("r")
        grant = old.lock("job", ttl=600).acquire()
        assert ring.get("key") in ("a", "b", "c")
        changes = iter(old.watch("locks/", since=0))
        assert next(changes).kind == "lock.granted"

        nodes.stop(*names)
        for name in names:
            shutil.rmtree(nodes.folder / f"data-{name}")
        nodes.start(*names, flags=(flag,))
        nodes.ready(*names)

        with Client(address) as new:
            token = new.lock("job", ttl=600).acquire().token
            assert token > grant.token if flag == "--auto" else token == grant.token == 1
            new.ring("r").join("z")
            old._core.background.submit(old._core.leases.renew_all()).result()
            assert grant.lost.is_set()
            assert next(changes).kind == "resync"
            wait_for(lambda: ring.get("key") == "z", "the ring of the new cluster")


def test_a_position_in_the_keys_of_a_lost_cluster_is_rejected(tmp_path: Path) -> None:
    port, versions = free_port(1), list[int]()
    for data in ("lost", "new"):
        node = NodeProcess(tmp_path, "--dev", "--data", data, "--port", str(port), fork_as="n1")
        try:
            node.ready(port)
            with Client(f"127.0.0.1:{port}") as client:
                written = [client.keys.put(name, 1) for name in "abc"]
                with client.keys.watch("", since=0) as watch:
                    assert next(watch).version == written[0] < 1 << 30
                for since in versions:
                    with pytest.raises((RevisionForgotten, UnknownVersion)):
                        next(client.keys.watch("", since=since))
                versions.append(written[0])
        finally:
            node.process.kill()
            node.ended()


@pytest.mark.slow
def test_two_restores_of_one_backup_issue_different_ids(tmp_path: Path) -> None:
    port, backup = free_port(1), str(tmp_path / "backup")
    sessions: list[int] = []
    for data in ("original", "first", "second"):
        if sessions:
            # In its own process, because the data folder stays locked until that exits.
            words = ["snapshot", "restore", backup, "--dev", str(tmp_path / data)]
            subprocess.run([sys.executable, "-m", "raftcoord", *words], check=True)
        node = NodeProcess(tmp_path, "--dev", "--data", data, "--port", str(port), fork_as="n1")
        try:
            node.ready(port)
            if not sessions:
                words = ["snapshot", "save", backup, "--nodes", f"127.0.0.1:{port}"]
                assert CliRunner().invoke(main, words).exit_code == 0
            sessions.append(open_session(port))
        finally:
            node.process.kill()
            node.ended()
    original, first, second = sessions
    assert 1 < original < min(first, second)
    assert first != second


def test_first_token_applies_only_to_the_first_start(tmp_path: Path) -> None:
    port, tokens = free_port(1), []
    for first in ("700", "900"):
        node = NodeProcess(tmp_path, "--dev", "--port", str(port), "--cluster-first-token", first)
        try:
            node.ready(port)
            granted = request(port, f"/v1/locks/{first}/acquire", {"owner": "w", "ttl": 600})
            tokens.append(granted[1]["token"])
        finally:
            node.process.kill()
            node.ended()
    assert tokens == [700, 701]


@pytest.mark.slow
def test_a_late_node_of_0_8_0_is_told_to_upgrade_and_then_continues_from_the_base(
    nodes: OwnNodes,
) -> None:
    """Two new nodes found a closed cluster, whose first command needs feature level 10."""
    nodes.start("n1", "n2", flags=("--init",))
    nodes.ready("n1", "n2")
    first = open_session(nodes.ports["n1"][1])
    nodes.start("n3", flags=("--init",), build=released_build(V0_8_0))
    code, output = nodes.running["n3"].ended()
    assert code != 0
    assert "knows up to level 9: upgrade this node" in output
    nodes.start("n3")
    nodes.ready("n3")
    assert open_session(nodes.ports["n3"][1]) == first + 1 > 2


@pytest.mark.slow
@latest_release
def test_a_node_of_the_latest_release_founds_a_cluster_with_a_new_one(
    nodes: OwnNodes, release: Release
) -> None:
    nodes.start("n1", flags=("--init",))
    nodes.start("n3", flags=("--init",), build=released_build(release))
    nodes.ready("n1", "n3")
    first = open_session(nodes.ports["n1"][1])
    assert open_session(nodes.ports["n3"][1]) == first + 1 > 2
    nodes.start("n2", flags=("--init",))
    nodes.ready(*NAMES)
    wait_for(
        lambda: {nodes.status(name)["level"] for name in NAMES} == {release.level}, "its level"
    )


@pytest.mark.slow
@each_release_since(V0_1_0B)
def test_the_founding_file_of_a_released_node_opens(nodes: OwnNodes, release: Release) -> None:
    nodes.start("n1", flags=("--auto",), build=released_build(release))
    file = nodes.folder / "data-n1" / "founding"
    wait_for(file.exists, "the founding file")
    nodes.stop("n1")
    nodes.start(*NAMES, flags=("--auto",))
    nodes.ready(*NAMES)
    assert open_session(nodes.ports["n1"][1]) > 1
    assert not file.exists()
