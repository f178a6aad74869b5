"""Requests to the programs of docs/guides/transfers.md, with the responses of its table.

`test_transfers_guide.py` runs this file next to the page's code, with the frameworks installed.
"""

from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from importlib import import_module
from typing import Any, NoReturn

import httpx
import psycopg
import pytest
from django.core.wsgi import get_wsgi_application
from fastapi.testclient import TestClient

from raftcoord import Client, OutcomeUnknown, TransactionDecided
from raftcoord.client import transactions
from raftcoord.contrib import sql
from raftcoord.testing import MemoryCluster

DATABASES = "east", "west"
Post = Callable[[str], int]


def execute(database: str, statement: str) -> list[Any]:
    with psycopg.connect(dbname=database) as db:
        cursor = db.execute(statement)
        return [value for (value,) in cursor] if cursor.description else []


def balances() -> list[int]:
    return [execute(name, "select sum(balance) from accounts")[0] for name in DATABASES]


@pytest.fixture(params=["fastapi", "django"])
def post(request: pytest.FixtureRequest, raftcoord_cluster: MemoryCluster) -> Iterator[Post]:
    """Provide a function that sends a request as the owner of 100, and returns its status."""
    execute("east", "truncate accounts; insert into accounts values ('ann', 100)")
    execute("west", "truncate accounts; insert into accounts values ('bob', 0)")
    if request.param == "fastapi":
        web = TestClient(import_module("main").app, headers={"X-Key": "secret"})
    else:  # Django's test client would omit the health checks
        transport = httpx.WSGITransport(get_wsgi_application())
        web = httpx.Client(transport=transport, base_url="http://localhost")
    with web:
        yield lambda path: web.post(f"/transfer/{path}").status_code


def test_rejected_transfer_moves_nothing(post: Post) -> None:
    assert [post("bob/30"), post("bob/71"), post("unknown/1")] == [200, 409, 409]
    assert post("bob/-1") in (404, 422)
    assert balances() == [70, 30]


def test_ended_idle_connections_fail_no_request(post: Post) -> None:
    assert post("bob/30") == 200
    others = "pg_stat_activity where datname in ('east', 'west')"
    assert execute("postgres", f"select pg_terminate_backend(pid, 60000) from {others}")
    assert post("bob/30") == 200
    assert balances() == [40, 60]


@pytest.mark.parametrize("table", ["accounts", "raftcoord.branches"])
def test_retry_after_a_lost_connection_pays_once(post: Post, table: str) -> None:
    """The first table is written through the ORM, and the second one beneath it."""
    assert post("bob/10") == 200
    trigger = f"create trigger lose after insert or update on {table} execute function disconnect()"
    execute("west", trigger)
    try:
        assert post("bob/30") == 503
    finally:
        execute("west", f"drop trigger lose on {table}")
    assert post("bob/30") == 200
    assert balances() == [60, 40]


def test_unknown_outcome_may_have_committed(post: Post, raftcoord_client: Client) -> None:
    send = transactions._send

    # Not `lose_answers`, after which a client retries for a minute.
    async def lose_response(*arguments: Any) -> NoReturn:
        with suppress(TransactionDecided):
            await send(*arguments)
        raise OutcomeUnknown("no response", reason="no-answer", idempotency_key=None)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(transactions, "_send", lose_response)
        assert post("bob/30") == 504
    for name in DATABASES:
        with closing(psycopg.connect(dbname=name)) as db:
            assert [part.outcome for part in sql.recover(raftcoord_client, db)] == ["committed"]
    assert balances() == [70, 30]
