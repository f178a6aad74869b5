"""Requests to the programs of docs/guides/transfers.md, with the responses of its table.

`test_transfers_guide.py` runs this file next to the page's code, with the frameworks installed.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any, NoReturn
from uuid import UUID, uuid4

import httpx
import psycopg
import pytest
from django.core.wsgi import get_wsgi_application
from fastapi.testclient import TestClient

from raftcoord import OutcomeUnknown, TransactionDecided
from raftcoord.client import transactions
from raftcoord.testing import MemoryCluster

DATABASES = "east", "west"
HERE = Path(__file__).parent
Send = Callable[..., Any]


def execute(database: str, statement: str) -> list[Any]:
    with psycopg.connect(dbname=database) as db:
        cursor = db.execute(statement)
        return [value for (value,) in cursor] if cursor.description else []


def balances() -> list[int]:
    return [execute(name, "select sum(balance) from accounts")[0] for name in DATABASES]


@pytest.fixture(params=["fastapi", "django"])
def send(request: pytest.FixtureRequest, raftcoord_cluster: MemoryCluster) -> Iterator[Send]:
    """Provide a function that sends a transfer as the owner of 100, and returns the response."""
    execute("east", "truncate accounts; insert into accounts values ('ann', 100)")
    execute("west", "truncate accounts; insert into accounts values ('bob', 0)")
    if request.param == "fastapi":
        web = TestClient(import_module("main").app, headers={"X-Key": "secret"})
    else:  # Django's test client would omit the health checks
        transport = httpx.WSGITransport(get_wsgi_application())
        web = httpx.Client(transport=transport, base_url="http://localhost")

    def send(amount: int, key: UUID | None = None, to: str = "bob") -> Any:
        path, body = f"/transfers/{key or uuid4()}", {"to": to, "amount": amount}
        return web.put(path, json=body) if request.param == "fastapi" else web.post(path, data=body)

    with web:
        yield send


def test_rejected_transfer_moves_nothing(send: Send) -> None:
    responses = send(30), send(71), send(1, to="unknown"), send(-1)
    assert [response.status_code for response in responses] == [200, 409, 409, 422]
    assert balances() == [70, 30]


def test_repeat_gets_the_same_receipt(send: Send) -> None:
    first, repeat, other = (send(amount, key) for key in [uuid4()] for amount in (30, 30, 31))
    assert (repeat.json(), other.status_code) == ({"receipt": first.json()["receipt"]}, 422)
    assert balances() == [70, 30]


def test_ended_idle_connections_fail_no_request(send: Send) -> None:
    assert send(30).status_code == 200
    others = "pg_stat_activity where datname in ('east', 'west')"
    assert execute("postgres", f"select pg_terminate_backend(pid, 60000) from {others}")
    assert send(30).status_code == 200
    assert balances() == [40, 60]


@pytest.mark.parametrize("table", ["accounts", "raftcoord.branches"])
def test_repeat_after_a_lost_connection_pays_once(send: Send, table: str) -> None:
    """The first table is written through the ORM, and the second one beneath it."""
    assert send(10).status_code == 200
    transfer = partial(send, 30, uuid4())
    trigger = f"create trigger lose after insert or update on {table} execute function disconnect()"
    execute("west", trigger)
    try:
        assert transfer().status_code == 503
    finally:
        execute("west", f"drop trigger lose on {table}")
    assert transfer().status_code == 200
    assert balances() == [60, 40]


@contextmanager
def running(cluster: MemoryCluster, *command: str) -> Iterator[subprocess.Popen[str]]:
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    variables = {**os.environ, "PATH": path, "RAFTCOORD_NODES": cluster.address}
    with subprocess.Popen(
        command, cwd=HERE, env=variables, stdout=subprocess.PIPE, text=True
    ) as it:
        try:
            yield it
        finally:
            it.kill()


def test_total_and_repeat_wait_for_recovery(send: Send, raftcoord_cluster: MemoryCluster) -> None:
    """The decision is lost, and only the first database has committed its part."""
    transfer, to_cluster = partial(send, 30, uuid4()), transactions._send

    # Not `lose_answers`, after which a client retries for a minute.
    async def lose_response(*arguments: Any) -> NoReturn:
        with suppress(TransactionDecided):
            await to_cluster(*arguments)
        raise OutcomeUnknown("no response", reason="no-answer", idempotency_key=None)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(transactions, "_send", lose_response)
        assert transfer().status_code == 503
    (gid,) = execute("east", "select gid from pg_prepared_xacts where database = 'east'")
    with psycopg.connect(dbname="east", autocommit=True) as db:
        db.tpc_commit(gid)
    assert balances() == [70, 0]
    with running(raftcoord_cluster, sys.executable, "total.py") as total:
        while not execute("west", "select 1 from pg_locks where not granted"):
            assert total.poll() is None
            time.sleep(0.05)
        with running(raftcoord_cluster, "sh", "recovery.sh"):
            assert total.communicate(timeout=60)[0] == "100\n"
            assert transfer().status_code == 200
    assert balances() == [70, 30]
