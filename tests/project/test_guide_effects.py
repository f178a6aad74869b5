"""What the guides to sagas, transactions and rings leave in their databases, also after a crash."""

import os
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.client import Client, GuardFailed, Partition, Range
from raftcoord.testing import MemoryCluster
from tests.cli.workers import workers_in
from tests.project.leftovers import unfinished
from tests.project.reader import examples, run_example
from tests.project.runner import ROOT

CHECKOUT, ORDERS, PAYMENTS, PLACE_ORDERS = examples("docs/guides/sagas.md")
WORK = """
import sqlite3
from checkout import checkout
from raftcoord import Client
from raftcoord.contrib import sql

with Client() as client:
    sql.recover(client, sqlite3.connect("checkout.db"))
    checkout.work(client, once=True, concurrency=1)
"""
"""One pass of `raftcoord worker`, in a process that a test can end after any function."""
TRANSACTION = examples("docs/guides/transactions.md")[0]
TASKS, ASYNC_TASKS, RING = examples("docs/guides/rings.md")
DIE_AFTER_CALL = """
import os
from raftcoord.client import {owner} as owner

def die_after_call(*arguments, real=owner.{method}):
    real(*arguments)
    os._exit(0)

owner.{method} = die_after_call
"""
DIE_AFTER_FUNCTIONS = """
import itertools, os
from raftcoord.client.sagas import calls

async def die_after_functions(*arguments, real=calls.call, numbers=itertools.count(1)):
    try:
        return await real(*arguments)
    finally:
        if next(numbers) == {count}:
            os._exit(0)

calls.call = die_after_functions
"""
LOSE_RESPONSES = """
import payments

def time_out(*arguments, real=payments.create, **options):
    real(*arguments, **options)
    raise TimeoutError

payments.create = time_out
"""
QUEUED = "('queued', None) ('queued', None) ('undoing', 'cancelled')"
ENDED = "('committed', None) ('aborted', 'declined') ('aborted', 'cancelled')"
DAY = 86_400

pytestmark = pytest.mark.usefixtures("in_empty_folder")


@pytest.fixture
def in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def cluster() -> Iterator[MemoryCluster]:
    with MemoryCluster() as opened:
        yield opened


@pytest.fixture
def client(cluster: MemoryCluster) -> Iterator[Client]:
    with cluster.client() as opened:
        yield opened


def run(program: str, cluster: MemoryCluster) -> list[str]:
    """Run a program in a process of its own, and then expire the sessions that it has left."""
    output = run_example(program, int(cluster.address.rpartition(":")[2]), folder=Path.cwd())
    cluster.end_sessions()
    return output


def definitions(program: str) -> dict[str, Any]:
    """Execute a program up to the creation of its client, and return its names."""
    names: dict[str, Any] = {}
    exec(program[: program.index("with Client(")], names)
    return names


def column(database: str, query: str) -> list[Any]:
    with closing(sqlite3.connect(f"{database}.db")) as db:
        return [value for (value,) in db.execute(query)]


@pytest.fixture
def saga_modules(in_empty_folder: None) -> None:
    Path("checkout.py").write_text(CHECKOUT)
    Path("orders.py").write_text(ORDERS)
    Path("payments.py").write_text(PAYMENTS)


def books() -> list[Any]:
    """Return the stock, the shipped orders, and the statuses of the payments."""
    stock = column("checkout", "select pieces from stock union all select * from shipments")
    status = "iif(refunded, 'refunded', status)"
    return stock + column("provider", f"select {status} from payments order by order_id, id")


@pytest.mark.usefixtures("saga_modules")
@pytest.mark.parametrize("count", range(1, 9))
def test_saga_applies_each_function_once_despite_a_crash(
    cluster: MemoryCluster, count: int
) -> None:
    assert run(PLACE_ORDERS, cluster) == [QUEUED]
    run(DIE_AFTER_FUNCTIONS.format(count=count) + WORK + PLACE_ORDERS + WORK, cluster)
    assert unfinished(cluster.address)

    assert run((WORK + PLACE_ORDERS) * 2, cluster)[-1] == ENDED
    assert books() == [4, "41", "succeeded", "failed"]


@pytest.mark.usefixtures("saga_modules")
def test_saga_charges_once_although_the_provider_forgets_its_key(cluster: MemoryCluster) -> None:
    forget = "payments.execute('update payments set time = 0')\n"
    run(PLACE_ORDERS + LOSE_RESPONSES + WORK + forget + WORK, cluster)
    assert books() == [3, "processing", "processing"]


@pytest.mark.usefixtures("saga_modules")
def test_webhook_refunds_a_payment_that_succeeds_after_the_abort(cluster: MemoryCluster) -> None:
    run(PLACE_ORDERS + LOSE_RESPONSES + WORK, cluster)
    cluster.advance(DAY)
    _, states = run(WORK + PLACE_ORDERS * 2, cluster)  # the second refund is rejected
    assert states.count("('aborted', 'timeout')") == 2
    assert books() == [5, "refunded", "failed"]


@pytest.mark.usefixtures("saga_modules")
def test_undo_refunds_a_paid_order_that_is_cancelled(cluster: MemoryCluster) -> None:
    run(PLACE_ORDERS + WORK + PLACE_ORDERS + "cancel_order('41')" + WORK, cluster)
    assert books() == [5, "refunded", "failed"]


@pytest.mark.usefixtures("saga_modules")
def test_webhook_refunds_a_second_payment(cluster: MemoryCluster) -> None:
    pay_again = "payments.create('41', 'valid', 'another key', 'another reference')\n"
    run(PLACE_ORDERS + WORK + pay_again + PLACE_ORDERS + WORK, cluster)
    assert books() == [4, "41", "succeeded", "refunded", "failed"]


PAY_BY_LINK = """
import payments
from orders import cancel_order, create_tables, place_order, show_order, webhook

create_tables()
place_order("41", "valid")
payments.create("41", "valid", "link", None)
payments.send_webhooks(webhook)
"""


@pytest.mark.usefixtures("saga_modules")
def test_hook_refunds_an_accepted_payment_that_no_undo_sees(cluster: MemoryCluster) -> None:
    repeat = "payments.send_webhooks(webhook)"
    run(PAY_BY_LINK + "cancel_order('41')" + WORK + repeat, cluster)
    assert books() == [5, "refunded"]


@pytest.mark.usefixtures("saga_modules")
def test_webhook_ignores_the_failure_of_a_second_payment(cluster: MemoryCluster) -> None:
    fail = "payments.create('41', 'expired', 'other', None)\npayments.send_webhooks(webhook)"
    run(PAY_BY_LINK + fail + WORK, cluster)
    assert books()[:4] == [4, "41", "succeeded", "failed"]


@pytest.mark.usefixtures("saga_modules")
def test_webhook_knows_a_payment_by_another_spelling(cluster: MemoryCluster) -> None:
    run(PAY_BY_LINK + "webhook('1')" + WORK, cluster)
    assert "refunded" not in books()


@pytest.mark.usefixtures("saga_modules")
def test_refunded_payment_pays_for_no_order(cluster: MemoryCluster) -> None:
    refund = "payments.refund(1, key='by hand')\npayments.send_webhooks"
    run(PAY_BY_LINK.replace("payments.send_webhooks", refund) + WORK, cluster)
    assert "41" not in books()


@pytest.mark.usefixtures("saga_modules")
def test_webhook_logs_the_payment_of_an_unknown_order(cluster: MemoryCluster) -> None:
    log = "import logging, sys\nlogging.basicConfig(stream=sys.stdout, format='%(message)s')"
    output = run(log + PAY_BY_LINK.replace('create("41"', "create(None"), cluster)
    assert output == ["check payment 1: order None has no run"]
    assert books() == [5, "succeeded"]


IRREVERSIBLE_STEP = """
@checkout.step
def hand_over(message):
    raise TimeoutError

@hand_over.undo
def check_with_courier(message):
    raise RuntimeError("the parcel has left")
"""


@pytest.mark.usefixtures("saga_modules")
def test_saga_refunds_nothing_while_the_undo_of_its_last_step_fails(cluster: MemoryCluster) -> None:
    Path("checkout.py").write_text(CHECKOUT + IRREVERSIBLE_STEP)
    run((PLACE_ORDERS + WORK) * 2, cluster)
    cluster.advance(DAY)
    assert run(WORK + PLACE_ORDERS, cluster)[0].startswith("('undoing', 'timeout')")
    assert books() == [4, "succeeded", "failed"]


@pytest.mark.usefixtures("saga_modules")
def test_saga_refuses_to_oversell(cluster: MemoryCluster) -> None:
    Path("orders.py").write_text(ORDERS.replace("5 as pieces", "1 as pieces"))
    output = run((PLACE_ORDERS + WORK) * 2 + PLACE_ORDERS, cluster)
    assert output[-1] == ENDED.replace("declined", "sold out")
    assert books() == [0, "41", "succeeded"]


@pytest.mark.slow
@pytest.mark.usefixtures("saga_modules")
def test_worker_executes_the_orders_once_although_they_are_repeated_late(
    cluster: MemoryCluster,
) -> None:
    assert ENDED in (ROOT / "docs/guides/sagas.md").read_text()
    port = int(cluster.address.rpartition(":")[2])
    with workers_in(Path.cwd(), cluster.address) as start:
        run(PLACE_ORDERS, cluster)
        worker = start("checkout:checkout")
        wait_for(lambda: run_example(PLACE_ORDERS, port, folder=Path.cwd()) == [ENDED], "the end")
        worker.stop()
    cluster.advance(2 * 3_600)  # twice the retention
    assert run(PLACE_ORDERS + WORK, cluster) == [ENDED]
    assert books() == [4, "41", "succeeded", "failed"]
    assert unfinished(cluster.address) == []


@pytest.fixture
def ledgers() -> Iterator[SimpleNamespace]:
    guide = SimpleNamespace(**definitions(TRANSACTION))
    with closing(guide.ledgers["sales"]), closing(guide.ledgers["cash"]):
        yield guide


def committed() -> list[int]:
    query = "select amount from entries where decision = 'commit'"
    return column("sales", query) + column("cash", query)


def test_payment_commits_and_finishes(cluster: MemoryCluster) -> None:
    run(TRANSACTION, cluster)
    assert committed() == [-30, 30]
    assert unfinished(cluster.address) == []


@pytest.mark.parametrize("is_forgotten", [False, True])
@pytest.mark.parametrize(
    ("owner", "method", "at_crash", "at_end"),
    [("Transaction", "vote", [], []), ("TrackedTransaction", "acknowledge", [-30], [-30, 30])],
)
def test_settle_finishes_the_payment_of_a_dead_process(
    cluster: MemoryCluster,
    ledgers: SimpleNamespace,
    owner: str,
    method: str,
    at_crash: list[int],
    at_end: list[int],
    is_forgotten: bool,
) -> None:
    run(DIE_AFTER_CALL.format(owner=owner, method=method) + TRANSACTION, cluster)
    assert committed() == at_crash

    with cluster.client() as client:
        ledgers.settle(client, "cash")
    if is_forgotten:
        cluster.advance(2 * 3600)  # twice the retention
    with cluster.client() as client:
        ledgers.settle(client, "sales")
    assert committed() == at_end
    assert column("sales", "select acknowledged from entries") == [1]
    assert unfinished(cluster.address) == []


@contextmanager
def started(program: str, cluster: MemoryCluster, name: str) -> Iterator[subprocess.Popen[str]]:
    """Run a worker in a process of its own, and kill it at the end of the block."""
    command = [sys.executable, "-c", program.replace("localhost:8080", cluster.address), name]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def polling_tokens() -> set[str]:
    """Return each tenant and token with which a worker has polled."""
    if not column("polls", "select name from sqlite_master where name = 'polls'"):
        return set()
    return set(column("polls", "select tenant || ' ' || token from polls"))


@pytest.mark.slow
def test_tasks_share_the_tenants_and_hand_them_over(cluster: MemoryCluster) -> None:
    with started(TASKS, cluster, "worker-0") as first:
        wait_for(lambda: len(polling_tokens()) == 2, "polls of both tenants")
        with started(ASYNC_TASKS, cluster, "worker-1") as second:
            wait_for(lambda: len(polling_tokens()) == 3, "a poll by the second worker")
            second.terminate()
            assert second.communicate(timeout=60) == (None, "")
        wait_for(lambda: len(polling_tokens()) == 4, "the tenant's return")
        first.terminate()
        assert first.communicate(timeout=60) == (None, "")
    for tenant in "acme", "globex":
        tokens = column("polls", f"select token from polls where tenant = '{tenant}'")
        assert tokens == sorted(tokens)


def test_task_fences_the_former_owner() -> None:
    def poll_once(tenant: str, token: int) -> None:
        partition = Partition("accounts", tenant, token)
        with patch.object(partition.revoked, "wait", side_effect=[False, True]):
            definitions(TASKS)["work"](partition)

    poll_once("acme", 8)
    with pytest.raises(GuardFailed):
        poll_once("acme", 7)
    poll_once("globex", 7)  # each partition has its own fence
    assert polling_tokens() == {"acme 8", "globex 7"}


def test_ring_hands_over_and_fences_the_former_owner(cluster: MemoryCluster) -> None:
    assert run(RING, cluster) == ["east:9000", "west:9000"]
    east, west = column("jobs", "select token from runs")
    assert east < west

    paused = SimpleNamespace(serving=lambda _: nullcontext(Range(0, 0, token=east)))
    work = definitions(RING)["work"]
    with pytest.raises(GuardFailed):
        work(paused, "job:7")
    work(paused, "job:8")  # each key has its own fence
    assert column("jobs", "select key from runs") == ["job:7", "job:7", "job:8"]


def test_ring_caller_waits_for_an_owner(client: Client) -> None:
    ring = client.ring("jobs")
    ring.configure(partitions=1024, handoff=True)
    guide = definitions(RING)
    workers = guide["workers"] = {}

    def join_once(_: float) -> None:
        if not workers:
            workers["east:9000"] = ring.join("east", address="east:9000")
            wait_for(lambda: workers["east:9000"].range_of("job:7"), "the key's handoff")

    with patch.dict(guide, time=SimpleNamespace(sleep=join_once)):
        assert guide["call"](ring, "job:7") == "east:9000"
