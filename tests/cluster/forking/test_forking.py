"""Forked nodes behave like started ones in all that the tests depend on."""

import json
import signal
from contextlib import closing
from pathlib import Path

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.local.processes import Identity, parents
from tests.cluster.harness import real_cluster
from tests.cluster.own_nodes import NAMES, NodeProcess, OwnNodes
from tests.platforms import require_linux

PRINTING_CLI = """
import json, os, sys
def main(arguments, prog_name):
    print(json.dumps([hash("text"), arguments, os.getcwd(), os.environ.get("COLOUR")]))
    sys.exit(66)
main.get_command = lambda *_: None
"""


@pytest.fixture(autouse=True)
def _linux():
    require_linux("forked nodes")


@pytest.fixture
def build(tmp_path):
    """Provide a build whose nodes print a hash, their arguments, folder and a variable."""
    package = tmp_path / "build" / "raftcoord"
    package.mkdir(parents=True)
    (package / "__init__.py").touch()
    (package / "cli.py").write_text(PRINTING_CLI)
    return package.parent


def test_the_nodes_of_a_cluster_have_different_hash_seeds(build, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONHASHSEED", "1")
    with closing(OwnNodes(tmp_path)) as nodes:
        nodes.start(*NAMES, build=build)
        assert len({json.loads(node.ended()[1])[0] for node in nodes.running.values()}) == 3


def test_each_start_has_its_own_arguments_and_environment(build, tmp_path, monkeypatch):
    for colour in "red", "blue":
        monkeypatch.setenv("COLOUR", colour)
        code, output = NodeProcess(tmp_path, colour, build=build, fork_as="n1").ended()
        assert code == 66
        assert json.loads(output)[1:] == [["serve", colour], str(tmp_path), colour]


def test_supervised_nodes_have_their_own_servers_and_die_with_the_supervisor(tmp_path: Path):
    with real_cluster(tmp_path) as cluster:
        (screen,) = cluster.screens
        cluster.run("kill", "1")
        screen.shows("n1 died (SIGKILL)")
        screen.shows("n1 is back")
        nodes = [Identity.of(cluster.node(name)["pid"]) for name in NAMES]
        parent_of = parents()
        assert len({parent_of[parent_of[node.pid]] for node in nodes}) == 3

        screen.process.send_signal(signal.SIGKILL)
        wait_for(lambda: not any(node.is_alive() for node in nodes), "the nodes to end")
