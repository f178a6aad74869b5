"""Recovery of a new cluster from one node after the majority is lost."""

from __future__ import annotations

import asyncio
import json
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.environment import ROOT
from raftcoord.local.commands.up import PROGRAM
from raftcoord.local.data.layout import is_free
from raftcoord.local.http import request
from tests.cluster.harness import LocalCluster, wait_for
from tests.cluster.load import ask


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    made = LocalCluster(tmp_path, fake=False)
    yield made
    made.close()


def test_one_node_is_enough_for_a_new_cluster(cluster: LocalCluster) -> None:
    cluster.up()
    ask(cluster.port, "PUT", "/v1/rings/cache/members/a", {})
    begun = ask(cluster.port, "POST", "/v1/transactions", {"participants": ["p"], "timeout": 600})
    token = ask(cluster.port, "POST", "/v1/locks/a/acquire", {"owner": "me", "ttl": 600})["token"]
    former = cluster.status()["cluster"]
    assert "the cluster runs" in cluster.refused("recover", "2", "--yes")
    cluster.run("down")
    # n1 has lost its data. n3 was still joining, and must leave its old data too.
    shutil.rmtree(cluster.folder / "n1")
    file = cluster.folder / "state.json"
    state = json.loads(file.read_text())
    state["stages"]["n3"] = "joining"
    file.write_text(json.dumps(state))
    assert "has no data" in cluster.refused("recover", "1", "--yes")
    assert "pass --yes" in cluster.refused("recover", "2")

    output = cluster.run("recover", "2", "--yes").stdout
    assert "a new cluster begins with n2" in output
    assert "the old data of n3 is now in" in output
    cluster.up()
    wait_for(lambda: all(it["phase"] == "ready" for it in cluster.status()["nodes"]), "all", 60)
    status = ask(cluster.port + 1, "GET", "/v1/status")
    assert [it["cluster"] for it in status["ancestors"]] == [former]
    for node in range(3):
        port = cluster.port + node
        members = ask(port, "GET", "/v1/rings/cache")["members"]
        assert [member["id"] for member in members] == ["a"]
        assert ask(port, "GET", "/v1/locks/a")["holders"] == []
        lost = asyncio.run(request(port, "GET", f"/v1/transactions/{begun['id']}", timeout=60))
        assert (lost.status, lost.body["type"]) == (410, "outcome-lost")
    assert ask(cluster.port, "GET", "/v1/locks/a")["opens_in"] > 400
    ask(cluster.port, "DELETE", "/v1/locks/a")
    again = ask(cluster.port, "POST", "/v1/locks/a/acquire", {"owner": "me", "ttl": 600})
    assert again["token"] > token + (1 << 31)


def test_a_recovery_is_refused_with_all_as_it_was_or_finished_by_the_same_command(
    cluster: LocalCluster,
) -> None:
    cluster.up()
    former = cluster.status()["cluster"]
    cluster.run("down")
    with subprocess.Popen(
        [sys.executable, "-m", "raftcoord", "serve", "--config", str(cluster.folder / "n3.toml")],
        cwd=ROOT,
        stderr=subprocess.DEVNULL,
    ) as held:
        try:
            wait_for(lambda: not is_free(cluster.port + 2), "it to answer", 60)
            said = cluster.refused("recover", "3", "--yes")
            other = cluster.refused("recover", "1", "--yes")
        finally:
            held.terminate()
    assert "is in use by another process" in said
    assert "n3 answers at" in other
    assert "--force" not in other, "no word of this command"
    assert json.loads((cluster.folder / "state.json").read_text())["cluster"] == former

    with pytest.MonkeyPatch.context() as patch:
        program = shlex.join([sys.executable, "-c", "raise SystemExit(74)"])  # the disk failed
        patch.setitem(cluster.environment, PROGRAM, program)
        assert "no new cluster can begin with n3" in cluster.refused("recover", "3", "--yes")
    assert "was interrupted" in cluster.refused("up")
    cluster.environment["RAFTCOORD_NODE_DATA"] = "elsewhere"  # meant for a node run by hand
    cluster.run("recover", "3", "--yes")
    cluster.start().shows("3 of 3 nodes are ready", 60)
    assert cluster.status()["cluster"] != former
