"""Sagas, the outbox and recovery of identities whose rules have a prefix."""

from collections.abc import Iterator
from contextlib import ExitStack
from unittest.mock import Mock

import pytest
from psycopg import Connection

from raftcoord.client import Client, Malformed, Message, Saga
from raftcoord.contrib import sql
from raftcoord.contrib.sql.identity import prefix_of
from raftcoord.errors import Forbidden
from raftcoord.testing import MemoryCluster
from tests.contrib.harness.parts import (
    dying_after_the_decision,
    dying_before_the_acknowledgement,
)
from tests.contrib.harness.servers import Server
from tests.contrib.postgres.helpers import outcomes
from tests.contrib.postgres.participants import apply, effects, listening

Teams = tuple[Client, Client]


@pytest.fixture
def teams(raftcoord_cluster: MemoryCluster, raftcoord_client: Client) -> Iterator[Teams]:
    """Provide the clients of the identities a and b, with the prefixes a/ and b/."""
    prefix_of(raftcoord_client)
    begun = raftcoord_client._core.request("POST", "/v1/access:begin", {"identity": "root"})
    with ExitStack() as stack:

        def client(credential: str) -> Client:
            return stack.enter_context(raftcoord_cluster.client(credential=credential))

        def team(name: str) -> Client:
            own = {"verb": "write", "kind": "*", "prefix": f"{name}/"}
            ring = {"verb": "read", "kind": "rings", "prefix": "raftcoord/identity"}
            request("PUT", f"/v1/roles/{name}", {"rules": [own, ring]})
            request("PUT", f"/v1/identities/{name}", {"roles": [name]})
            return client(request("POST", f"/v1/identities/{name}/credentials").value["credential"])

        request = client(begun.value["credential"])._core.request
        yield team("a"), team("b")


def test_an_in_process_saga_stays_within_its_prefix(teams: Teams) -> None:
    saga, step = Saga("order", prefix="a/"), Mock(side_effect=[OSError, None])
    saga.step(lambda message: step(), name="pay")
    run = saga.run(teams[0], key="42", wait=0)
    saga.work(teams[0], once=True)
    assert run.wait(0, until="finished") == "commit"
    assert teams[0].transaction_state(run.id)["key"] == "a/steps/order/42"


def test_a_participant_accepts_only_listed_identities(
    teams: Teams, raftcoord_cluster: MemoryCluster, server: Server
) -> None:
    secret, callers = raftcoord_cluster.enable_callbacks(), []

    @sql.participant(server.connect, secret=secret, identities=["a"])
    def payment(db: Connection, step: sql.Step) -> None:
        if step.do:
            callers.append(step.message.identity)

    with listening(payment.respond) as url:
        assert teams[0].saga({"pay": url}, key="a/1").wait(until="finished") == "commit"
        foreign = teams[1].saga({"pay": url}, key="b/1", vote_attempts=1)
        assert foreign.wait() == "abort"
    assert (callers, foreign.attempts["pay"][0]["status"]) == (["a"], 401)


def test_the_outbox_names_a_prefix(
    teams: Teams, raftcoord_cluster: MemoryCluster, db: Connection
) -> None:
    raftcoord_cluster.enable_callbacks()
    with listening(lambda *_: sql.StepResponse(200, b"null")) as url:
        with db.transaction():
            with pytest.raises(Malformed, match="prefix"):
                sql.send(db, {"mail": url}, prefix="a" * 250)
            keys = [add(db, {"mail": url}, prefix="a/") for add in (sql.send, sql.saga)]
            foreign = sql.send(db, {"mail": url})
        found = {part.gid: part.outcome for part in sql.recover(teams[0], db, prefix="a/")}
    assert found == {**dict.fromkeys(keys, "sent"), foreign: "rejected"}


def test_a_step_skips_the_repeat_of_a_message_with_a_prefix(db: Connection, server: Server) -> None:
    with db.transaction():
        key = sql.send(db, {"mail": "http://127.0.0.1/"}, prefix="a/")
    for number in (1, 2):
        apply(db, Message("c", number, "mail", "commit", key=key, uid=f"{number}-0"))
    assert effects(server) == {(0, "mail"): "do"}


def test_an_order_waits_for_a_saga_that_recovery_may_not_read(teams: Teams, db: Connection) -> None:
    a, b = teams
    with db.transaction():
        for prefix in ("b/", "a/"):
            sql.saga(db, {"pay": None}, order="42", prefix=prefix)
    (first,) = sql.recover(b, db, wait=0)
    assert outcomes(a, db) == outcomes(a, db) == ["rejected"]
    assert outcomes(b, db) == []
    assert b.transaction_state(first.transaction)["state"] == "open"


def test_old_steps_of_another_teams_transaction_are_kept(
    teams: Teams, db: Connection, server: Server
) -> None:
    a, b = teams
    pending, foreign = a.saga({"pay": None}, key="a/1"), b.saga({"pay": None}, key="b/1")
    (ended := a.saga({"pay": None}, key="a/2")).vote("pay")
    ended.acknowledge("pay")
    cluster = a._core.request("GET", "/v1/status").value["cluster"]
    for saga in (pending, foreign, ended):
        apply(db, Message(cluster, saga.id, "pay", ask="in_order"))
    server.do("update raftcoord.steps set at = now() - interval '40 days'")
    sql.recover(a, db, prefix="a/")
    left = server.do("select transaction from raftcoord.steps order by 1")
    assert left == [(pending.id,), (foreign.id,)]


def test_recovery_leaves_another_teams_parts_and_markers(teams: Teams, preparing: Server) -> None:
    a, b = teams
    preparing.do("drop schema if exists raftcoord cascade")
    with preparing.connect() as db:
        with pytest.raises(Forbidden, match="starts with 'a/'"):
            sql.transaction(a, {"db": db}).__enter__()
        with sql.transaction(a, {"db": db}, prefix="a/"):
            pass
        with dying_before_the_acknowledgement():
            with sql.transaction(b, {"db": db}, prefix="b/") as unacknowledged:
                pass
        with dying_after_the_decision():
            with preparing.connect() as dying, sql.transaction(b, {"db": dying}, prefix="b/"):
                pass
        preparing.do("update raftcoord.branches set at = now() - interval '4 days'")
        assert [part.outcome for part in sql.recover(a, db, prefix="a/")] == ["forbidden"]
        marker = f"{prefix_of(a)}{unacknowledged.id}:db"
        query = "select gid from raftcoord.branches where not starts_with(gid, 'server:')"
        assert preparing.do(query) == [(marker,)]
        assert [part.outcome for part in sql.recover(b, db, prefix="b/")] == ["committed"]
    assert b.transaction_state(unacknowledged.id)["state"] == "finished"
