"""/v1/cluster: members, reported problems, removal and leadership transfer."""

from typing import Any

import pytest

from raftcoord.consensus.raft.pending import NOT_NOW, Outcome, refused
from raftcoord.consensus.raft.retention import DiskUse
from raftcoord.machine.store.alarms import Alarm
from raftcoord.server.operations.health.checks import problems
from tests.server.harness import in_loop, served
from tests.server.operations.members_helpers import fake_cluster, member, status

ALONE = {"peers": {"n2": member(connected=False), "n3": member()}}


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, []),
        ({"leader": None, "role": "candidate"}, ["or n1 was removed from the cluster"]),
        (
            {"leader": None, "peers": {"n2": member(connected=False)}},
            ["n1 cannot reach a majority of the voters", "n2 is not connected to n1"],
        ),
        (
            {"leader": None, "peers": {"n2": member(answers=False)}},
            [
                "n1 cannot reach a majority of the voters",
                "n2 is connected to n1 and does not answer",
            ],
        ),
        ({"leader": "n2", "role": "follower", "ready": False}, ["n1 has not caught up with n2"]),
        ({"own": None}, ["n1 is not a member"]),
        (ALONE, ["n2 is not connected to n1"]),
        ({"peers": {"n2": member(answers=False)}}, ["n2 is connected to n1 and does not answer"]),
        ({"peers": {"n2": member(lag=1_000)}}, []),
        ({"peers": {"n2": member(lag=1_001)}}, ["n2 is 1001 entries behind"]),
        ({"peers": {"n2": member(full=True)}}, ["the disk of n2 is full"]),
        ({"own": member(full=True)}, ["the disk of n1 is full"]),
        ({"disk": DiskUse(0, 100 << 20, 80 << 20)}, []),
        ({"disk": DiskUse(0, 100 << 20, 81 << 20)}, ["nearly full: the node needs 81 of the 100"]),
        ({"disk_hangs": True, "leader": None} | ALONE, ["the disk of n1 hangs"]),
        ({"peers": {"n2": member(behind="slow")}}, ["n2 is behind: it is catching up"]),
        ({"peers": {"n2": member(behind="disk")}}, ["n2 is behind: the disk of n1"]),
        ({"own": member(level=2)}, ["stays at feature level 1 until n2, n3 can support level 2"]),
        ({"level": 2, "own": member(level=2), "peers": {}}, []),
        ({"own": member(level=2), "peers": {"n2": member(level=2)}}, []),
    ],
)
def test_each_problem_has_a_message(changes: dict[str, Any], expected: list[str]) -> None:
    found = [problem.text for problem in problems(status(**changes), [])]
    assert len(found) == len(expected)
    assert all(part in text for part, text in zip(expected, found, strict=True)), found


def test_an_alarm_is_a_problem() -> None:
    (problem,) = problems(status(), [Alarm(7, "lock.acquire", "KeyError")])
    assert all(part in problem.text for part in ("entry 7", "lock.acquire", "KeyError"))


@in_loop
async def test_the_members_are_shown() -> None:
    async with served() as server:
        found = (await server.get("/v1/cluster")).json()
    assert (found["node"], found["leader"], found["problems"]) == ("n1", "n1", [])
    shown = [(one["id"], one["role"], one["voter"], one["lag"]) for one in found["members"]]
    assert shown == [("n1", "leader", True, 0), ("n2", "follower", True, 0)]


@in_loop
async def test_a_member_is_removed() -> None:
    async with served() as server:
        node = fake_cluster(server)
        reply = await server.delete("/v1/cluster/members/n2")
        assert (reply.json(), reply.headers["raftcoord-revision"]) == ({"id": "n2"}, "12")
        assert node.removed == ["n2"]
        node.outcome = refused(NOT_NOW)
        reply = await server.delete("/v1/cluster/members/n3")
        assert (reply.status, reply.json()["reason"]) == (503, "not-now")
        node.outcome = Outcome("unknown")
        reply = await server.delete("/v1/cluster/members/n3")
        assert (reply.status, reply.json()["type"]) == (503, "outcome-unknown")


@in_loop
async def test_a_member_needed_for_quorum_is_not_removed() -> None:
    async with served() as server:
        node = fake_cluster(server, **ALONE)
        reply = await server.delete("/v1/cluster/members/n3")
        assert (reply.status, reply.json()["type"]) == (409, "member-needed")
        assert reply.json()["voters"] == ["n1", "n2"]
        assert reply.json()["connected"] == ["n1"]
        assert (await server.delete("/v1/cluster/members/n2")).status == 200, "n2 is already down"
        assert (await server.delete("/v1/cluster/members/n9")).status == 404
        node.known = status(peers={"n2": member(voter=False)})
        reply = await server.delete("/v1/cluster/members/n1")
        assert (reply.status, reply.json()["voters"]) == (409, [])
        assert (await server.delete("/v1/cluster/members/n2")).status == 200
        assert node.removed == ["n2", "n2"]


@in_loop
async def test_the_leader_transfers_leadership_instead_of_removing_itself() -> None:
    async with served() as server:
        node = fake_cluster(server)
        reply = await server.delete("/v1/cluster/members/n1")
        assert (reply.json()["type"], reply.json()["leader"]) == ("not-leader", "n3")
        node.known, node.next_leader = status(), None
        reply = await server.delete("/v1/cluster/members/n1")
        assert reply.json()["type"] == "no-leader", "nothing was removed, and a retry is safe"
        assert node.removed == []


@in_loop
async def test_leadership_is_handed_over() -> None:
    async with served() as server:
        node = fake_cluster(server)
        reply = await server.post("/v1/cluster/transfer", {"to": "n1"})
        assert reply.json() == {"leader": "n1", "term": 3}
        reply = await server.post("/v1/cluster/transfer", {"to": "n2"})
        assert reply.json() == {"leader": "n2", "term": 4}
        reply = await server.post("/v1/cluster/transfer")
        assert (reply.status, reply.json()["type"]) == (421, "not-leader")
        assert (reply.json()["leader"], reply.json()["leader_http"]) == ("n2", "h:1")
        node.known, node.moves = status(**ALONE), False
        for to, why in (("n2", "n2 is not connected"), ("n3", "n3 did not"), (None, "no other")):
            reply = await server.post("/v1/cluster/transfer", {} if to is None else {"to": to})
            assert (reply.status, reply.json()["type"]) == (409, "transfer-failed")
            assert why in reply.json()["detail"]
        node.known = status(role="candidate", leader=None)
        assert (await server.post("/v1/cluster/transfer")).json()["type"] == "no-leader"


@in_loop
async def test_a_failed_transfer_reports_its_outcome() -> None:
    async with served() as server:
        node = fake_cluster(server)
        for leader, to, answered, code in (
            (None, "n2", 503, "outcome-unknown"),
            (None, None, 503, "outcome-unknown"),
            ("n3", "n2", 409, "transfer-failed"),
            ("n1", None, 409, "transfer-failed"),
        ):
            node.known, node.next_leader = status(), leader
            reply = await server.post("/v1/cluster/transfer", {} if to is None else {"to": to})
            assert (reply.status, reply.json()["type"]) == (answered, code)
            assert reply.json().get("leader") == leader


@in_loop
async def test_membership_changes_reject_idempotency_keys() -> None:
    async with served() as server:
        fake_cluster(server)
        for method, path in (("DELETE", "members/n2"), ("POST", "transfer")):
            key = {"Idempotency-Key": "a"}
            reply = await server.request(method, f"/v1/cluster/{path}", None, key)
            assert (reply.status, reply.json()["field"]) == (400, "Idempotency-Key")
