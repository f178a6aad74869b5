"""`cluster can-stop` and `cluster show` combine the members' own reports."""

import json
import socket
from collections.abc import Callable
from typing import Any

import pytest
from click.testing import CliRunner, Result

from raftcoord.cli import main
from raftcoord.client import Unavailable
from raftcoord.client.options import TTL
from raftcoord.consensus.rules.slow_disks import supported_ttl
from raftcoord.errors import Overloaded, Unauthenticated
from tests.cli.helpers import respond_with


class Members:
    """Healthy members' responses to both /v1/status and /v1/cluster. The leader is n1."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, size: int = 3) -> None:
        self.names = [f"n{number}" for number in range(1, size + 1)]
        self.responses: dict[str, Any] = {f"http://{one}:80": self._view(one) for one in self.names}
        respond_with(monkeypatch, self.responses)

    def _view(self, name: str) -> dict[str, Any]:
        member = {"connected": True, "voter": True, "match": 10 if name == "n1" else None}
        member |= {"sync_seconds": None, "knows_level": 9}
        return {
            "cluster": "t",
            "origin": 1,
            "level": 9,
            "knows_level": 9,
            "node": name,
            "leader": "n1",
            "term": 2,
            "commit": 10,
            "role": "leader" if name == "n1" else "follower",
            "revision": 7,
            "ready": True,
            "full": False,
            "damaged": False,
            "sync_seconds": 0.001,
            "problem_records": [],
            "warning_records": [],
            "tolerated_failures": len(self.names) // 2,
            "peers": {one: member | {"http": f"{one}:80"} for one in self.names if one != name},
            "members": [member | {"id": one, "http": f"{one}:80"} for one in self.names],
        }

    def __getitem__(self, name: str) -> Any:
        return self.responses[f"http://{name}:80"]

    def __setitem__(self, name: str, response: Any) -> None:
        self.responses[f"http://{name}:80"] = response

    def run(self, *words: str, at: str = "n1:80") -> Result:
        return CliRunner().invoke(main, ["cluster", *words, "--nodes", at], catch_exceptions=False)

    def stoppable(self) -> list[str]:
        return [name for name in self.names if self.run("can-stop", name).exit_code == 0]


def records(text: str) -> list[dict[str, Any]]:
    return [{"code": text, "subject": {}, "figures": {}, "text": text}]


@pytest.fixture
def members(monkeypatch: pytest.MonkeyPatch) -> Members:
    return Members(monkeypatch)


def test_any_one_of_three_healthy_members_can_stop(members: Members) -> None:
    assert members.stoppable() == members.names
    assert members.run("can-stop").exit_code == 0
    assert members.run("can-stop", "n1").output == "Yes: without n1, the majority n2, n3 remains.\n"
    done = members.run("can-stop", "n1", "n2", "--json")
    assert (done.exit_code, json.loads(done.stdout)["safe"]) == (1, False)


DEFECTS: dict[str, Callable[[Members], object]] = {
    "is not ready": lambda members: members["n3"].update(ready=False),
    "has a full disk": lambda members: members["n3"].update(full=True),
    "has a slow disk: a sync takes 3000 ms": lambda members: members["n3"].update(sync_seconds=3),
    "knows no leader": lambda members: members["n3"].update(leader=None),
    "is in term 1": lambda members: members["n3"].update(term=1),
    "is a learner": lambda members: members["n3"].update(role="learner"),
    "is behind: it has not applied 2": lambda members: members["n3"].update(revision=5),
    "is behind: it has not acknowledged 1": lambda members: members["n1"]["peers"]["n3"].update(
        match=9
    ),
    "does not answer at n3:80 (down)": lambda members: members.responses.pop("http://n3:80"),
    "does not answer at n3:80 (n2 answers": lambda members: members.responses.update(
        {"http://n3:80": members["n2"]}
    ),
    "does not answer at n3:80 (http://n3:80 belongs to cluster u": lambda members: members[
        "n3"
    ].update(cluster="u"),
}


@pytest.mark.parametrize("defect", DEFECTS)
def test_only_the_unfit_member_can_stop(members: Members, defect: str) -> None:
    DEFECTS[defect](members)
    assert members.stoppable() == ["n3"]
    done = members.run("can-stop")
    assert done.exit_code == 1
    assert f"! n3 {defect}" in done.output


def test_a_leader_that_is_not_ready_can_stop_but_no_follower(members: Members) -> None:
    members["n1"]["ready"] = False
    assert members.stoppable() == ["n1"]


def test_a_leader_too_slow_for_the_default_ttl_needs_both_followers(members: Members) -> None:
    limit = TTL / supported_ttl(1)
    members["n1"]["sync_seconds"] = 0.99 * limit
    assert members.stoppable() == members.names
    members["n1"]["sync_seconds"] = 1.01 * limit
    assert members.stoppable() == ["n1"]


def test_if_all_disks_are_slow_a_stop_needs_long_leases(members: Members) -> None:
    for name in members.names:
        members[name]["sync_seconds"] = 3
    assert members.stoppable() == []
    assert members.run("can-stop", "n1", "--ttl", str(supported_ttl(3.1))).exit_code == 0


def test_show_lists_sync_times(members: Members) -> None:
    members["n1"]["members"][1]["sync_seconds"] = 0.25
    assert "250.0ms" in members.run("show").stdout


def test_the_leader_is_needed_if_one_follower_lacks_the_other(members: Members) -> None:
    members["n2"]["peers"]["n3"]["connected"] = False
    assert members.stoppable() == ["n2", "n3"]
    assert "! n2 and n3 are not connected" in members.run("can-stop", "n1").output


def test_five_members_spare_a_second_one_but_are_not_healthy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    members = Members(monkeypatch, 5)
    members["n5"] = Unavailable("down")
    assert members.stoppable() == members.names
    codes = [
        members.run("can-stop", *names).exit_code for names in ([], ["n1", "n2"], ["n1", "n5"])
    ]
    assert codes == [1, 1, 0]


@pytest.mark.parametrize("size", [1, 2])
def test_a_small_cluster_needs_all_voters(monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    members = Members(monkeypatch, size)
    assert (members.stoppable(), members.run("can-stop").exit_code) == ([], 1)


def test_a_learner_does_not_enlarge_the_majority(monkeypatch: pytest.MonkeyPatch) -> None:
    members = Members(monkeypatch, 4)
    members["n1"]["peers"]["n4"]["voter"] = False
    assert members.stoppable() == members.names


def test_a_follower_that_trails_under_load_counts(members: Members) -> None:
    def advancing(view: dict[str, Any]) -> Callable[[], dict[str, Any]]:
        def respond() -> dict[str, Any]:
            view["revision"] += 5_000
            return dict(view)

        return respond

    members["n1"]["revision"] += 2_000
    for name in members.names:
        members[name] = advancing(members[name])
    assert members.run("can-stop").exit_code == 0


def test_wait_repeats_the_check(members: Members) -> None:
    views = iter([members["n3"] | {"ready": False}] * 5 + [members["n3"]])
    members["n3"] = lambda: next(views)
    assert members.run("can-stop", "n1", "--wait", "1m").exit_code == 0


def test_a_check_without_an_answer_has_another_exit_status(members: Members) -> None:
    done = members.run("can-stop", "n9")
    assert (done.exit_code, "its members are n1, n2, n3" in done.output) == (64, True)
    assert members.run("can-stop", "n1", at="n9:80").exit_code == 69


@pytest.mark.parametrize("at", ["n1:80", "n2:80", "balancer:80"])
def test_show_reports_what_only_one_member_knows(members: Members, at: str) -> None:
    members["balancer"] = members["n2"]
    members["n3"].update(
        problem_records=records("n3 is sick"),
        warning_records=records("n3 is small"),
        tolerated_failures=0,
    )
    done = members.run("show", at=at)
    assert done.exit_code == 1
    assert done.stdout.endswith("without stopping writes: 0\n! n3 is sick\n! n3 is small\n")


def test_show_reports_a_connected_member_that_serves_no_client(members: Members) -> None:
    members["n3"] = Unavailable("timed out")
    assert "! n3 does not serve clients at n3:80: timed out" in members.run("show").stdout
    members["n2"] = Unavailable("timed out")
    assert members.run("show").exit_code == 0, "the members' addresses may be private"
    members["n2"] = Overloaded("too many connections")
    assert "! n2 does not serve clients at n2:80: too many" in members.run("show").stdout


def test_a_member_with_a_damaged_file_does_not_count(members: Members) -> None:
    members["n2"]["damaged"] = True
    assert members.stoppable() == ["n2"]
    assert "! n2 has a damaged file, and could not restart" in members.run("can-stop", "n2").output


def test_no_member_is_behind_a_former_clusters_host(members: Members) -> None:
    members["n3"].update(leader=None, term=1, revision=10**15, commit=10**15)
    for name in ("n1", "n2"):
        members[name]["peers"]["n3"]["connected"] = False
    done = members.run("can-stop", "n3")
    assert (done.exit_code, "behind" in done.output) == (0, False)


def test_a_member_is_not_compared_only_with_itself(members: Members) -> None:
    """In the first round, only the member that is behind answers."""

    def late(view: dict[str, Any]) -> Callable[[], dict[str, Any]]:
        rounds = iter([True])

        def respond() -> dict[str, Any]:
            if next(rounds, False):
                raise Unavailable("timed out")
            return view

        return respond

    members["n3"]["revision"] = 5
    for name in ("n1", "n2"):
        members[name] = late(members[name])
    done = members.run("can-stop", "n2", at="n3:80")
    assert (done.exit_code, "! n3 is behind" in done.output) == (1, True)


def test_a_connected_member_that_cannot_be_asked_is_not_called_lost(members: Members) -> None:
    members["n3"] = Unavailable("timed out")
    for stopping in (["n2"], []):
        done = members.run("can-stop", *stopping)
        assert (done.exit_code, "cannot tell without an answer from n3" in done.output) == (1, True)
    assert "too few remain" in members.run("can-stop", "n1", "n2").output
    members["n1"]["peers"]["n3"]["connected"] = False
    assert "too few remain" in members.run("can-stop", "n2").output


def test_another_healthy_cluster_among_the_addresses_allows_no_stop(members: Members) -> None:
    for name in members.names:  # the cluster u has the same ids, and its address sorts first
        view = members[name]
        peers = {one: peer | {"http": f"a-{one}:80"} for one, peer in view["peers"].items()}
        members[f"a-{name}"] = view | {"cluster": "u", "peers": peers}
    members["n3"]["ready"] = False
    done = members.run("can-stop", "n1", at="a-n1:80,n1:80")
    assert (done.exit_code, "cannot tell whether cluster t or u" in done.output) == (1, True)


def test_a_former_clusters_host_at_a_members_address_leaves_no_doubt(members: Members) -> None:
    members["n3"]["cluster"] = "u"
    assert members.run("can-stop", "n3", at="n1:80,n2:80,n3:80").exit_code == 0


def add_namesake(members: Members) -> None:
    """Add a cluster of the same name and ids, far ahead, at addresses that sort first."""
    for name in members.names:
        view = members[name]
        members[f"a-{name}"] = view | {
            "revision": 10**12,
            "origin": 2,
            "warning_records": records("the namesake has replaced a file"),
            "peers": {one: it | {"http": f"a-{one}:80"} for one, it in view["peers"].items()},
            "members": [it | {"http": f"a-{it['http']}"} for it in view["members"]],
        }


@pytest.mark.parametrize("name", ["", "t"], ids=["unnamed", "named"])
def test_a_host_of_a_cluster_of_the_same_name_counts_for_no_member(
    members: Members, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setenv("RAFTCOORD_CLUSTER_NAME", name)
    add_namesake(members)
    at = "a-n2:80,n1:80,n2:80,n3:80"
    done = members.run("can-stop", "n3", at=at)
    assert (done.exit_code, "cannot tell which cluster named t" in done.output) == (1, True)
    assert "behind" not in done.output
    done = members.run("show", at=at)
    assert (done.exit_code, "! http://a-n2:80 is left out" in done.output) == (1, True)
    assert "replaced" not in done.output


def test_a_namesake_at_a_members_address_is_not_that_member(members: Members) -> None:
    for name, origin in zip(members.names, (1, 2, 1), strict=True):
        members[name]["origin"] = origin
    assert members.stoppable() == ["n2"]
    assert "cannot tell without an answer from n2" in members.run("can-stop", "n3").output


def test_show_reports_a_namesake_that_rejects_the_credential(members: Members) -> None:
    add_namesake(members)
    status = members["a-n2"]

    def reject_once() -> Any:
        members["a-n2"] = status  # /v1/status, the next request, needs no credential
        raise Unauthenticated("unknown credential")

    members["a-n2"] = reject_once
    done = members.run("show", at="a-n2:80,n1:80")
    assert (done.exit_code, "of the same name" in done.output) == (1, True)


def test_no_member_is_behind_a_namesake_of_the_previous_round(members: Members) -> None:
    add_namesake(members)
    views = iter([members["a-n1"] | {"ready": False}])
    members["balancer"] = lambda: next(views, members["n1"])
    done = members.run("can-stop", "n3", at="balancer:80")
    assert (done.exit_code, "behind" in done.output) == (0, False)


@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("origins", [("n1",), ("n1", "n2", "n3")], ids=["one", "all"])
def test_members_behind_forwarded_ports_count(
    monkeypatch: pytest.MonkeyPatch, size: int, origins: tuple[str, ...]
) -> None:
    members = Members(monkeypatch, size)
    for name in members.names:
        view = members.responses.pop(f"http://{name}:80")
        members[f"forward-{name}"] = view | {"origin": 1 if name in origins else None}
    at = ",".join(f"forward-{name}:80" for name in members.names)
    assert "!" not in members.run("can-stop", at=at).output
    assert members.run("show", at=at).exit_code == 0


def test_the_address_of_a_stopped_process_is_named_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcoord.cli.cluster.asking.TIMEOUT", 0.1)
    monkeypatch.setattr("raftcoord.cli.cluster.can_stop.INTERVAL", 0)
    with socket.create_server(("127.0.0.1", 0)) as silent:  # the kernel accepts, as under SIGSTOP
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        done = CliRunner().invoke(main, ["cluster", "can-stop", "--nodes", address])
    assert (done.exit_code, done.output.count(address)) == (69, 1), done.output


def test_show_waits_until_a_node_responds_and_all_expected_members_vote(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    healthy = members["n1"]
    learner = {**healthy["members"][2], "voter": False}
    rounds = [
        Unavailable("starting"),
        healthy | {"problem_records": records("n2 is not connected")},
        healthy | {"members": healthy["members"][:2]},
        healthy | {"members": [*healthy["members"][:2], learner]},
        healthy,
    ]

    def next_round(_: float) -> None:
        members["n1"] = rounds.pop(0)

    next_round(0)
    monkeypatch.setattr("raftcoord.cli.cluster.members.time.sleep", next_round)
    assert members.run("show", "--wait", "1h", "--voters", "3").exit_code == 0
    assert rounds == []


def test_show_reports_what_it_has_waited_for_in_vain(members: Members) -> None:
    members["n1"]["members"][2]["voter"] = False
    assert members.run("show").exit_code == 0
    done = members.run("show", "--wait", "0")
    assert (done.exit_code, "! only 2 of the expected 3 members vote" in done.output) == (1, True)
    members["n1"] = Unavailable("down")
    assert members.run("show", "--wait", "0").exit_code == 69
    members["n1"] = Unauthenticated("no credential")
    assert members.run("show", "--wait", "1h").exit_code == 77


def test_no_member_can_stop_during_an_earlier_unfinished_upgrade(members: Members) -> None:
    """It might return with this version, which serves no lower level."""
    members["n2"]["level"] = 2  # it is only replaying its log
    assert members.run("can-stop", "n2").exit_code == 0
    members["n1"]["level"] = members["n3"]["level"] = 8
    assert members.stoppable() == []
    assert "stayed at feature level 8" in members.run("can-stop", "n2").output
