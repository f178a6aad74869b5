"""`up --peers-port`: the choice of the ports on which the nodes reach each other."""

import json
import socket
from pathlib import Path

import pytest

from raftcoord.local.data.folder import held
from raftcoord.local.data.layout import HOST, PEER_OFFSET, ClusterLayout, is_free
from raftcoord.local.errors import ClusterError
from tests.cluster.harness import LocalCluster

STATE_OF_0_8 = {
    "cluster": "local-01234567",
    "port": 9000,
    "stages": {"n1": "begun", "n2": "begun"},
    "wiping": False,
    "restoring": False,
    "secure": False,
    "recovering": None,
    "format": 1,
}


def test_nodes_keep_the_chosen_ports_while_the_default_is_taken(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, fake=False)
    chosen = cluster.port + 2
    options = ["--nodes=2", f"--port={cluster.port}", f"--peers-port={chosen}"]
    try:
        with socket.create_server((HOST, cluster.port + PEER_OFFSET)):
            for words in (options, []):
                assert "2 of 2 nodes are ready" in cluster.run("up", "--detach", *words).stdout
                assert [is_free(chosen), is_free(chosen + 1)] == [False, False]
                cluster.run("down")
        with socket.create_server((HOST, chosen + 1)):
            error = cluster.refused("up")
        assert f"port {chosen + 1}, which n2 needs for its peers" in error
        assert "stop that program" in error
        assert f"made with --peers-port {chosen};" in cluster.refused("up", "--peers-port=9999")
    finally:
        cluster.close()


@pytest.mark.parametrize(
    ("port", "peers_port", "problem"),
    [
        (None, 8080, "overlap"),
        (None, 8082, "differ by at least 3"),
        (None, 8078, "overlap"),
        (None, 65_534, "n3 would need port 65536.* a lower --peers-port"),
        (55_534, None, "n3 would need port 65536.* a lower --peers-port"),
        (65_534, 9000, "n3 would need port 65536.* a lower --port"),
    ],
)
def test_impossible_ranges_are_rejected(
    tmp_path: Path, port: int | None, peers_port: int | None, problem: str
) -> None:
    with held(ClusterLayout(tmp_path)) as folder, pytest.raises(ClusterError, match=problem):
        folder.settle(None, port, peers_port)


@pytest.mark.parametrize(("port", "peers_port"), [(8080, 8083), (8080, 8077), (65_533, 9000)])
def test_ranges_may_touch_each_other_and_the_highest_port(
    tmp_path: Path, port: int, peers_port: int
) -> None:
    with held(ClusterLayout(tmp_path)) as folder:
        folder.prepare(folder.settle(None, port, peers_port))
    with held(ClusterLayout(tmp_path)) as folder:
        folder.settle(None, port, peers_port)
        assert [node.peer_port - peers_port for node in folder.nodes()] == [0, 1, 2]


def test_folder_with_the_default_ports_keeps_the_format_of_0_8(tmp_path: Path) -> None:
    places = ClusterLayout(tmp_path)
    places.state.write_text(json.dumps(STATE_OF_0_8))
    for peers_port in (None, 19_000):
        with held(places) as folder:
            folder.prepare(folder.settle(None, None, peers_port))
            assert [node.peer_port for node in folder.nodes()] == [19_000, 19_001]
    assert json.loads(places.state.read_text()) == STATE_OF_0_8
