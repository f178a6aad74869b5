"""A new cluster serves only the operator, by every protocol, until access control begins."""

import re
from collections.abc import Callable
from dataclasses import replace

import pytest
from multidict import CIMultiDict

from cluster.harness.grpc_client import connected
from raftcoord.commands.access import BeginAccess
from raftcoord.machine.successor import Successor
from raftcoord.server.app import ALL, build
from raftcoord.server.grpc.services import METHODS
from raftcoord.server.handling.auth import new_credential
from raftcoord.server.handling.request import Request
from raftcoord.server.operations.leader.founding import begins_closed
from raftcoord.server.routes import etcd
from raftcoord.server.routes.dtm import handlers as dtm
from tests.server.grpc.harness import put, serving, status
from tests.server.handling.access_helpers import OPEN, QUERIES, ApiClient, body_of, named, streamed
from tests.server.handling.closed_helpers import OPERATOR, access_warnings, close, expose, found
from tests.server.handling.helpers import apply_at_next_barrier
from tests.server.harness import Harness, in_loop, served
from tests.server.routes.etcd_helpers import Etcd

HOLD = {"owner": "w", "ttl": 30}


def found_at_next_barrier(server: Harness, *, closed: bool) -> None:
    """Let a node that has applied nothing catch up at its next read barrier."""
    barrier = server.node.read_barrier

    def catching_up(done: Callable[[int | None], None]) -> None:
        server.node.read_barrier = barrier
        found(server, closed=closed)
        barrier(done)

    expose(server)
    server.node.read_barrier = catching_up


@in_loop
async def test_only_public_routes_serve_other_callers() -> None:
    async with served() as server:
        close(server)
        entries = server.node.applied
        for route in ALL:
            target = re.sub(r"{\w+}", "1", route.path.replace("{file}", "main.js"))
            target += QUERIES.get(route.path, "") if route.method == "GET" else ""
            for credential in (None, "operator.guess"):
                reply = await ApiClient(server, credential)(route.method, target, body_of(route))
                if route.path in OPEN:
                    assert reply.status == 200
                else:
                    assert (reply.status, reply.json()["reason"]) == (401, "closed"), named(route)
        assert server.node.applied == entries


@in_loop
async def test_the_routes_of_dtm_and_etcd_are_closed() -> None:
    async with served() as server:
        close(server)
        app = build(
            server.context, revision=int, incident=str, dtm_protocol=True, etcd_protocol=True
        )
        for route in (*dtm.ROUTES, *etcd.ROUTES):
            if not route.public and "{" not in route.path:
                response = await app.handle(Request(route.method, route.path, CIMultiDict()))
                assert response.status == 401, named(route)
        members = (await Etcd(server)("cluster/member/list"))["members"]
        assert {"peerURLs" in member for member in members} == {False}
        assert await Etcd(server, OPERATOR).put(b"a")


@in_loop
async def test_every_grpc_method_names_the_remedy() -> None:
    async with serving() as (server, client):
        close(server)
        for path, method in METHODS.items():
            if method.path not in ("auth/authenticate", "cluster/member/list"):
                message = {"progress_request": {}} if method.path == "watch" else {}
                _, text = await status(client(path, **message))
                assert "`raftcoord access begin`" in text, path
        async with connected(server.port, token=OPERATOR) as operator:
            assert await put(operator, b"a")


@in_loop
async def test_the_operator_works_and_begins_access_control() -> None:
    async with served() as server:
        close(server)
        operator = ApiClient(server, OPERATOR)
        assert await access_warnings(operator) == ["cluster-closed"]
        ((code, _),) = await streamed(server, operator, ("POST", "/v1/locks/a/acquire", HOLD))
        assert code == 200
        begun = await operator("POST", "/v1/access:begin", {"identity": "root"})
        admin = ApiClient(server, begun.json()["credential"])
        assert (await admin.acquire("b")).status == 200
        assert await access_warnings(admin) == []
        assert (await server.get("/v1/locks")).json()["reason"] == "missing"


@in_loop
async def test_a_request_without_a_credential_costs_no_barrier() -> None:
    async with served() as server:
        close(server)
        before = server.node.barriers
        assert "access begin" in (await server.get("/v1/locks")).json()["detail"]
        assert server.node.barriers == before


@in_loop
async def test_a_lagging_node_learns_that_access_control_has_begun() -> None:
    async with served() as server:
        close(server)
        credential = new_credential()
        apply_at_next_barrier(server, BeginAccess("root", credential.public, credential.digest))
        assert (await ApiClient(server, credential.text).acquire("a")).status == 200


@pytest.mark.parametrize("closed", [True, False])
@pytest.mark.parametrize("target", ["/v1/locks", "/lock?key=a&expire=5&value=v"])
@in_loop
async def test_an_empty_node_learns_how_the_cluster_was_founded(target: str, closed: bool) -> None:
    async with served() as server:
        found_at_next_barrier(server, closed=closed)
        assert (await server.get(target)).status == (401 if closed else 200)
        assert not (closed and server.machine.locks.table.rows)


@in_loop
async def test_a_stream_that_an_empty_node_has_accepted_is_closed_too() -> None:
    async with served() as server:
        found_at_next_barrier(server, closed=True)
        requests = ("POST", "/v1/locks/a/acquire", HOLD), ("GET", "/v1/watch")
        replies = await streamed(server, ApiClient(server, None), *requests)
        assert [code for code, _ in replies] == [401, 401]


@in_loop
async def test_an_empty_node_without_a_leader_reports_its_health() -> None:
    async with served() as server:
        expose(server)
        server.set_leading(leads=False)
        assert (await server.get("/metrics")).status == 200
        assert await access_warnings(ApiClient(server, None)) == []


@pytest.mark.parametrize("is_old", [True, False])
@in_loop
async def test_an_open_cluster_serves_everyone_and_says_so(is_old: bool) -> None:
    async with served() as server:
        expose(server, admits_everyone=not is_old)
        found(server, closed=not is_old)
        assert (await server.acquire("a", "me")).status == 200
        assert await access_warnings(ApiClient(server, None)) == ["admits-everyone"]
        assert not server.context.auth.may_be_closed, "later requests skip the check"


@in_loop
async def test_a_node_on_loopback_serves_everyone_without_a_warning() -> None:
    async with served() as server:
        found(server)
        assert (await server.acquire("a", "me")).status == 200
        assert await access_warnings(ApiClient(server, None)) == []


@pytest.mark.parametrize("closed", [True, False])
@in_loop
async def test_a_restored_cluster_is_as_closed_as_its_backup(closed: bool) -> None:
    async with served() as old, served() as new:
        found(old, closed=closed)
        successor = Successor()
        successor.restore(old.machine.pack())
        new.machine.restore(successor.found_cluster("old"))
        found(new, closed=begins_closed(new.machine, replace(new.node.status(), peers={})))
        expose(new)
        assert new.context.auth.is_closed(new.machine) == closed
