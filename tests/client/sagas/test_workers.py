"""A worker's life: runs that are only started, an orderly stop, time limits and forgotten runs."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftcoord.client import AsyncClient, Malformed, Saga, StepRefused
from raftcoord.client.extensions import request
from raftcoord.client.sagas import attempts
from raftcoord.errors import TransactionExists
from raftcoord.testing.plugin import raftcoord_client, raftcoord_cluster
from tests.client.sagas.helpers import Order
from tests.cluster.harness import wait_for

__all__ = ["raftcoord_client", "raftcoord_cluster"]


def test_start_records_the_same_run_as_run_and_calls_no_step(raftcoord_client):
    order = Order()
    started = order.start(raftcoord_client, {"n": 1}, key="42")
    assert (order.calls, started.decision) == ("", None)
    assert order.start(raftcoord_client, {"n": 1}, key="42").id == started.id
    with pytest.raises(TransactionExists):
        order.start(raftcoord_client, {"n": 2}, key="42")
    order.work(raftcoord_client, once=True)
    assert order.run(raftcoord_client, {"n": 1}, key="42").id == started.id
    assert (order.calls, started.wait(0)) == ("xbc", "commit")


def test_either_client_starts_a_saga_of_coroutines(raftcoord_client, raftcoord_cluster):
    saga = Saga("mail")

    @saga.step
    async def send(message):
        return message.meta["n"]

    async def main():
        async with AsyncClient(raftcoord_cluster.address) as client:
            second = await saga.start(client, {"n": 2})
            await saga.work(client, once=True)
            await second.wait(0)
            return second.results

    first = saga.start(raftcoord_client, {"n": 1})
    assert asyncio.run(main()) == {"send": 2}
    assert (first.wait(0), first.results) == ("commit", {"send": 1})


@pytest.mark.parametrize(
    ("running", "before", "after"), [("b", "xb", "xbc"), ("C", "xbcC", "xbcCBX")]
)
def test_a_stop_finishes_the_running_function_and_starts_no_other(
    raftcoord_client, running, before, after
):
    stop = threading.Event()
    script = {running: [lambda _: stop.set()]} | ({"c": [StepRefused()]} if running == "C" else {})
    order = Order(**script)
    first = order.start(raftcoord_client)
    second = order.start(raftcoord_client)
    order.work(raftcoord_client, concurrency=1, stop=stop)
    assert order.calls == before
    second.rollback()
    request(raftcoord_client, "POST", f"/v1/transactions/{second.id}/forget")
    order.work(raftcoord_client, once=True)
    assert (order.calls, first.wait(0, until="finished") is not None) == (after, True)


def test_a_stopping_worker_still_passes_a_late_result_to_its_undo(raftcoord_client):
    stop = threading.Event()
    refunded = []

    def charge(message):
        run.rollback()
        stop.set()
        return "charge 1"

    order = Order(b=[charge], B=[lambda message: refunded.append(message.results["b"])])
    run = order.start(raftcoord_client)
    order.work(raftcoord_client, stop=stop)
    assert (refunded, "X" in order.calls) == (["charge 1"], False)


def test_a_stop_lets_a_coroutine_finish(raftcoord_cluster):
    saga = Saga("order")
    calls = []

    async def main():
        stop = asyncio.Event()

        async def call(message):
            stop.set()
            for _ in range(10):
                await asyncio.sleep(0)
            calls.append(message.participant)

        saga.step(call, name="first")
        saga.step(call, name="second")
        async with AsyncClient(raftcoord_cluster.address) as client:
            with pytest.raises(Malformed, match=r"stop must be an asyncio\.Event"):
                await saga.work(client, stop=threading.Event())
            run = await saga.start(client)
            await saga.work(client, stop=stop)
            assert (await client.transaction_state(run.id))["step"] == "second"

    asyncio.run(main())
    assert calls == ["first"]


@pytest.mark.parametrize("hanging", ["step", "undo"])
def test_the_attempt_timeout_cancels_a_coroutine(raftcoord_cluster, hanging):
    saga = Saga("order", attempt_timeout=0.05)

    @saga.step
    async def charge(message):
        if hanging == "undo" and message.decision is None:
            raise StepRefused
        await asyncio.Event().wait()

    charge.undo(charge._do)

    async def main():
        async with AsyncClient(raftcoord_cluster.address) as client:
            return (await saga.run(client, key="1", wait=0)).attempts["charge"][-1]["text"]

    assert "charge of steps/order/1 has exceeded its attempt_timeout of 0.05 s" in asyncio.run(
        main()
    )


def test_the_attempt_timeout_only_reports_a_plain_function(raftcoord_client, caplog):
    def hang(message):
        wait_for(lambda: "exceeded its attempt_timeout" in caplog.text, "the warning")
        (lock,) = request(raftcoord_client, "GET", "/v1/locks").value["locks"]
        return lock["holders"][0]["meta"]

    run = Order("x", options={"attempt_timeout": 0.05}, x=[hang]).run(raftcoord_client, wait=0)
    assert (run.decision, run.results) == ("commit", {"x": {"attempt_timeout": 0.05}})


@pytest.mark.parametrize(("hanging", "subject"), [("b", "step b"), ("B", "the undo of step b")])
def test_a_function_that_ends_after_its_run_was_forgotten_logs_an_error(
    raftcoord_client, caplog, monkeypatch, hanging, subject
):
    monkeypatch.setattr(attempts, "SLOW_UNDO", 0)
    hangs = threading.Event()
    returns = threading.Event()

    def hang(_):
        hangs.set()
        assert returns.wait(60)

    order = Order("xb", **{"b": [StepRefused()], hanging: [hang]})
    run = order.start(raftcoord_client, key="1")
    with ThreadPoolExecutor() as pool:
        working = pool.submit(order.work, raftcoord_client, once=True)
        assert hangs.wait(60)
        run.rollback()
        request(raftcoord_client, "POST", f"/v1/transactions/{run.id}/forget")
        returns.set()
        working.result()
    (record,) = [each for each in caplog.records if each.levelname == "ERROR"]
    assert record.getMessage().startswith(f"{subject} of steps/an ä+order/1 has ended after")
    assert "X" not in order.calls, "the operator has undone it"
