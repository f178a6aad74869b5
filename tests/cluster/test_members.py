"""Members of a real cluster are changed while callers write."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from raftcoord.cli import main
from tests.cli.helpers import respond_with
from tests.cluster.harness import LocalCluster, real_cluster, wait_for
from tests.cluster.helpers import address, command, roles, shown
from tests.cluster.load import Load, ask, judged

PAUSE = 0.3
"""Seconds that writers may have to wait when leadership is handed over."""
TIMES = 8
"""Attempts to stay within PAUSE, because other load can stall the machine for longer."""


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with real_cluster(tmp_path_factory.mktemp("members")) as made:
        yield made


@pytest.fixture
def cluster(shared_cluster: LocalCluster) -> LocalCluster:
    """Return a healthy cluster, which the test must leave with three running voters."""
    wait_until_healthy(shared_cluster)
    return shared_cluster


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Yield a cluster that may lose members."""
    with real_cluster(tmp_path) as made:
        yield made


def wait_until_healthy(cluster: LocalCluster) -> None:
    """Wait until all nodes are ready and the leader reports no problem."""
    wait_for(lambda: cluster.run("status", code=None).returncode == 0, "all nodes to be ready")
    show = ["cluster", "show", "--nodes", address(cluster, 1)]
    wait_for(lambda: CliRunner().invoke(main, show).exit_code == 0, "no problems")


def test_leadership_is_handed_over_under_load(cluster: LocalCluster) -> None:
    load = Load(cluster)
    load.more()
    pauses: list[float] = []
    while sum(pause <= PAUSE for pause in pauses) < 3:
        assert len(pauses) < TIMES, pauses
        # The command finds the leader through a follower.
        (_, follower, _), since = roles(cluster), time.monotonic()
        moved = json.loads(command(cluster, follower, "transfer", f"n{follower}", "--json"))
        assert moved["leader"] == f"n{follower}"
        load.more()
        pauses.append(load.longest_pause(since))
    judged(cluster, load)


def test_a_follower_is_taken_out_and_comes_back(cluster: LocalCluster) -> None:
    load = Load(cluster)
    load.more()
    leader, out, _ = roles(cluster)
    command(cluster, out, "remove", f"n{out}")
    found = shown(cluster, leader)
    assert f"n{out}" not in [member["id"] for member in found["members"]]
    assert found["problems"] == []
    cluster.run("stop", str(out))
    assert "is a voter again" in cluster.run("rejoin", str(out)).stdout
    wait_until_healthy(cluster)
    members = {member["id"]: member["voter"] for member in shown(cluster)["members"]}
    assert members == {"n1": True, "n2": True, "n3": True}
    load.more()
    judged(cluster, load)


def test_a_member_without_which_nothing_could_be_decided_stays(own_cluster: LocalCluster) -> None:
    cluster = own_cluster
    leader, gone, other = roles(cluster)
    cluster.run("stop", str(gone))
    wait_for(lambda: shown(cluster, leader, code=1)["problems"], "it to be missed")
    assert f"! n{gone} is not connected" in command(cluster, leader, "show", code=1)
    assert f"n{other} is needed" in command(cluster, other, "remove", f"n{other}", code=1)
    assert "is not connected" in command(cluster, other, "transfer", f"n{gone}", code=1)
    command(cluster, other, "remove", f"n{gone}")
    assert len(shown(cluster, other)["members"]) == 2


def test_a_leader_is_taken_out_under_load(own_cluster: LocalCluster) -> None:
    cluster = own_cluster
    pauses: list[float] = []
    while not pauses or min(pauses) > PAUSE:
        assert len(pauses) < TIMES, pauses
        leader, other, last = roles(cluster)
        load = Load(cluster, through=(other, last))
        load.more()
        since = time.monotonic()
        command(cluster, other, "remove", f"n{leader}")
        found = shown(cluster, other)
        assert f"n{leader}" not in [member["id"] for member in found["members"]]
        load.more()
        pauses.append(load.longest_pause(since))
        load.end()
        if pauses[-1] > PAUSE:
            cluster.run("stop", str(leader))
            cluster.run("rejoin", str(leader))


def test_all_nodes_are_restarted_one_after_the_other_under_load(cluster: LocalCluster) -> None:
    load = Load(cluster)
    load.more()
    pauses: list[list[float]] = []
    while not pauses or max(map(min, zip(*pauses, strict=True))) > PAUSE:
        assert len(pauses) < TIMES, pauses
        pauses.append([])
        for number in roles(cluster):  # the leader first
            since = time.monotonic()
            cluster.run("stop", str(number))
            cluster.run("start", str(number))
            load.more()
            pauses[-1].append(load.longest_pause(since))
    judged(cluster, load)


def view(node: str, leader: str | None, term: int, *problems: str) -> dict[str, Any]:
    """Return a node's /v1/cluster response for the members n1, n2 and n3."""
    names = ("n1", "n2", "n3")
    members = [{"id": name, "http": f"{name}:80", "role": None, "voter": True} for name in names]
    known: dict[str, Any] = {"cluster": "t", "node": node, "leader": leader, "term": term}
    records = [{"code": text, "subject": {}, "figures": {}, "text": text} for text in problems]
    health = {"problem_records": records, "warning_records": [], "tolerated_failures": 0}
    return {**known, **health, "origin": 1, "members": members}


@pytest.mark.parametrize(
    ("views", "node", "problems"),
    [
        # n1 is cut off, and named first.
        ([view("n1", None, 4, "alone"), view("n2", "n3", 5), view("n3", "n3", 5)], "n3", ["alone"]),
        # n1 is cut off and still considers itself the leader.
        ([view("n1", "n1", 4), view("n3", "n3", 5, "n1 is gone")], "n3", ["n1 is gone"]),
        (
            [view("n1", None, 4, "alone")],
            "n1",
            [
                "alone",
                "n2 does not answer at n2:80, and may know a leader",
                "n3 does not answer at n3:80, and may know a leader",
            ],
        ),
    ],
)
def test_show_prefers_the_view_of_the_leader(
    monkeypatch: pytest.MonkeyPatch, views: list[dict[str, Any]], node: str, problems: list[str]
) -> None:
    answers = {f"http://{one['node']}:80": one for one in views}
    respond_with(monkeypatch, answers)
    done = CliRunner().invoke(main, ["cluster", "show", "--json", "--nodes", "n1:80"])
    found = json.loads(done.stdout)
    assert (found["node"], found["problems"]) == (node, problems)


def test_a_node_that_is_alone_does_not_speak_for_the_others(cluster: LocalCluster) -> None:
    leader, other, last = roles(cluster)
    before = shown(cluster)["members"]
    for number in (leader, other):
        cluster.run("pause", str(number))  # their connections stay

    def is_cut_off() -> bool:
        status: dict[str, Any] = ask(cluster.port + last - 1, "GET", "/v1/status")
        return bool(status["cut_off"])

    wait_for(is_cut_off, "it to notice")
    assert "hears no majority of the nodes" in cluster.run("status", code=1).stdout
    found = shown(cluster, last, code=1)
    assert (found["node"], found["leader"], found["cut_off"]) == (f"n{last}", None, True)
    assert any(f"n{leader} does not answer at " in text for text in found["problems"])
    for number in (leader, other):
        cluster.run("resume", str(number))
    wait_until_healthy(cluster)
    assert len(shown(cluster)["members"]) == len(before)


def test_a_stopped_member_stays_where_it_was(cluster: LocalCluster) -> None:
    """The next leader also knows the log position of a stopped leader."""
    leader, asked, last = roles(cluster)
    for number in (last, leader):
        cluster.run("stop", str(number))
        wait_for(lambda: shown(cluster, asked, code=1)["leader"] is not None, "a leader")
        lags = {member["id"]: member["lag"] for member in shown(cluster, asked, code=1)["members"]}
        assert 0 <= lags[f"n{number}"] < 20, lags
        cluster.run("start", str(number))
