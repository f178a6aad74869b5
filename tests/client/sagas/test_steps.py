"""In-process sagas end all done or all undone, despite failures, crashes and deployments."""

import asyncio
import logging
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable
from itertools import chain, repeat
from types import SimpleNamespace
from typing import Any
from unittest.mock import DEFAULT, Mock

import pytest

from raftcoord.client import Client, Malformed, Message, Saga, StepRefused
from raftcoord.client.sagas import worker
from raftcoord.server.retries import Backoff
from tests.client.harness import WAIT_TIMEOUT, Driver, InspectedCluster
from tests.client.sagas.helpers import Order
from tests.released import ROOT


@pytest.fixture(autouse=True)
def short_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Backoff, "interval", lambda backoff, failures: backoff.first / 500)
    monkeypatch.setattr(worker, "POLL", 0.002)


def test_failures_are_retried_and_refusals_undone(driver: Driver) -> None:
    async def scenario(d: Driver) -> None:
        order = Order(x=[7], b=[OSError(), lambda message: [message.meta, message.results]])
        for _ in range(2):
            run = await d.call(order.run(d.client, {"n": 1}, key="k"))
            assert (order.calls, run.decision, run.finished) == ("xbbc", "commit", True)
            assert run.results == {"x": 7, "b": [{"n": 1}, {"x": 7}]}
        order = Order("xbcd", c=[StepRefused("no")], B=[OSError(), StepRefused()])
        run = await d.call(order.run(d.client))
        assert (order.calls, run.refused_by, run.results) == ("xbcCBBBX", "c", {"c": "no"})
        assert run.finished

    driver.run(scenario)


@pytest.mark.parametrize(
    ("refusals", "calls", "requests"),
    [
        (0, "xb", 3),  # the claim, and one for each function
        (2, "xbBX", 6),  # and a read after the refusal
    ],
)
def test_a_crash_before_any_request_is_recovered(
    client: Client, monkeypatch: pytest.MonkeyPatch, refusals: int, calls: str, requests: int
) -> None:
    counted = ("/v1/transactions/", "/v1/runs:claim")
    request, left = client._core.connection.request, 0

    def crashing(method: str, target: str, *args: Any, **options: Any) -> Any:
        nonlocal left
        is_clean_up = target.endswith("claim") and not args[0]["id"]
        if target.startswith(counted) and not is_clean_up and (left := left - 1) == 0:
            raise SystemExit
        return request(method, target, *args, **options)

    monkeypatch.setattr(client._core.connection, "request", crashing)
    for number in range(1, requests + 1):
        order, left = Order("xb", b=[StepRefused()] * refusals), number
        with pytest.raises(SystemExit):
            order.run(client)
        order.work(client, once=True)
        assert client.transaction_state(number)["state"] == "finished"
        assert "".join(Counter(order.calls)) == calls
        assert len(order.calls) <= len(calls) + 1


KILLED = """
import os, sys
from raftcoord.client import Client, Saga
order = Saga("killed", ttl=30)
order.step(lambda message: 7, name="x")
order.step(lambda message: os.kill(os.getpid(), 9), name="b")
order.run(Client(sys.argv[1]))
"""


def test_a_killed_worker_is_replaced_after_its_ttl(
    cluster: InspectedCluster, client: Client
) -> None:
    command = [sys.executable, "-c", KILLED, cluster.address]
    assert subprocess.run(command, cwd=ROOT, timeout=WAIT_TIMEOUT).returncode == -signal.SIGKILL
    order, run = Order(name="killed", b=[lambda message: message.results]), client.attach(1)
    order.work(client, once=True)
    assert order.calls == ""
    cluster.advance(31)
    Order(name="kill").work(client, once=True)
    order.work(client, once=True)
    assert run.wait(0, until="finished") == "commit"
    assert (order.calls, run.results["b"]) == ("b", {"x": 7})


def test_a_step_that_outlives_the_timeout_is_undone(
    cluster: InspectedCluster, client: Client
) -> None:
    order = Order(b=[lambda _: cluster.advance(11)])
    assert (order.run(client).reason, order.calls) == ("timeout", "xbBX")


@pytest.mark.parametrize(
    ("result", "results", "dropped"), [((7,), {"b": [7]}, []), (object(), {}, ["b"])]
)
def test_each_attempt_of_an_undo_gets_a_result_that_came_after_the_timeout(
    cluster: InspectedCluster, client: Client, result: Any, results: Any, dropped: list[str]
) -> None:
    def slow(message: Message) -> Any:
        seen.append(message)
        cluster.advance(11)
        return result

    seen: list[Message] = []
    assert Order(b=[slow], B=[OSError(), seen.append]).run(client).reason == "timeout"
    step, undo = seen
    assert (undo.vote, undo.results, undo.dropped_results) == (None, results, dropped)
    assert (0 < step.expires_in <= 10, undo.expires_in) == (True, None)


def test_a_lost_lock_stops_the_worker(cluster: InspectedCluster, client: Client) -> None:
    order = Order(x=[lambda _: cluster.end_sessions()])
    assert (order.run(client, wait=0).decision, order.calls) == (None, "x")
    order = Order(b=[StepRefused()], B=[lambda _: cluster.end_sessions()])
    assert (order.run(client, wait=0).finished, order.calls) == (False, "xbB")


def test_a_step_that_ends_after_its_undo_is_undone_again(
    cluster: InspectedCluster, client: Client
) -> None:
    def stall(_: Message) -> None:
        cluster.end_sessions()
        other.work(client, once=True)

    order, other = Order(b=[stall]), Order(c=[StepRefused()])
    assert order.run(client).finished
    assert (order.calls, other.calls) == ("xbB", "bcCBX")


def test_a_removed_step_is_never_skipped(
    cluster: InspectedCluster, client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    run = Order(b=[OSError()]).run(client, key="k", wait=0)
    new = Order("nxc")
    cluster.advance(1)
    assert (new.run(client, key="k", wait=0).id, new.calls) == (run.id, "")
    assert "no step or hook 'b'" in caplog.text
    run.rollback()
    new.work(client, once=True)
    assert (run.wait(0, until="finished"), new.calls) == (None, "")
    new.step(name="b", retired=True)(new.call).undo(new.call)
    new.work(client, once=True)
    new.run(client)
    assert (run.wait(0, until="finished"), new.calls) == ("abort", "BXnxc")


def test_a_forgotten_undo_is_not_retried(client: Client) -> None:
    def forget(message: Message) -> None:
        client._core.request("POST", f"/v1/transactions/{message.transaction}/forget")
        raise OSError

    order = Order(x=[StepRefused()], X=[forget])
    assert (order.run(client).finished, order.calls) == (False, "xX")


def test_a_shrunk_run_is_not_repeated_after_a_deployment(client: Client) -> None:
    run, new = Order().run(client, key="k"), Order("nxc")
    client._core.request("POST", f"/v1/transactions/{run.id}/forget")
    assert (new.run(client, key="k").id, new.calls) == (run.id, "")


def test_the_response_of_a_barrier_is_a_vote(client: Client) -> None:
    run = Order(
        x=[SimpleNamespace(status=200, body=b"7")], b=[SimpleNamespace(status=409, body=b'"no"')]
    ).run(client)
    assert (run.refused_by, run.results) == ("b", {"x": 7, "b": "no"})


def test_unstorable_results_are_dropped(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    seen: list[Message] = []
    order = Order("xyabcdef", x=["x" * 20_000], y=[object()], f=[StepRefused()], X=[seen.append])
    order.script |= {name: ["x" * 16_000] for name in "abcde"}
    run = order.run(client)
    assert (order.calls, list(run.results)) == ("xyabcdefFEDCBAYX", [*"abcd"])
    assert run.dropped_results == seen[0].dropped_results == [*"xye"]
    assert caplog.text.count("dropped the result") == 3


def test_failures_are_recorded_and_count_across_workers(
    client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    # xdist crashes on a captured log that contains a lone surrogate.
    caplog.set_level(logging.CRITICAL, "raftcoord.sagas")
    order = Order(
        b=[OSError("gateway \ud800" + "x" * 300)] * 9, B=[KeyError(7)], options={"vote_attempts": 2}
    )
    run = order.run(client, wait=0)
    order.work(client, once=True)
    assert (run.wait(0), run.reason, order.calls) == ("abort", "attempts", "xbbB")
    assert [(one["decision"], one["text"][:23]) for one in run.attempts["b"]] == [
        *[(None, r"OSError: gateway \ud800")] * 2,
        ("abort", "KeyError: 7"),
    ]


def test_a_long_error_leaves_room_for_its_note(client: Client) -> None:
    error = OSError("x" * 300)
    error.add_note("run recovery")
    (attempt,) = Order(x=[error]).run(client, wait=0).attempts["x"]
    assert attempt["text"].startswith("OSError: xxx")
    assert attempt["text"].endswith("x\nrun recovery")


def test_an_undo_overtakes_a_failing_one_on_request(client: Client) -> None:
    order = Order(c=[StepRefused()], B=[OSError(), OSError()], options={"undo": "overtake"})
    assert (order.run(client).finished, order.calls) == (True, "xbcCBXBB")


def test_a_refusal_is_a_warning_only_in_a_worker(
    client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "raftcoord.sagas")
    order = Order(name="order", b=[StepRefused("sold out")] * 2)
    order.run(client, key="1")
    order.start(client, key="2")
    order.work(client, once=True)
    assert [(one.levelname, one.getMessage()) for one in caplog.records] == [
        ("INFO", "step b of steps/order/1 has refused: 'sold out'"),
        ("WARNING", "step b of steps/order/2 has refused: 'sold out'"),
    ]


def test_stuck_sagas_do_not_block_the_worker(
    cluster: InspectedCluster,
    client: Client,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def begin(name: str) -> Any:
        return client.saga({name: None}, key=f"steps/order/{name}")

    monkeypatch.setattr(Backoff, "interval", lambda backoff, failures: 300)
    resume = threading.Event()
    order = Order("hfab", "order", h=[lambda _: resume.wait(WAIT_TIMEOUT)], f=[OSError()])
    hanging, failing = begin("h"), begin("f")
    with cluster.client() as own:
        connection = own._core.connection
        outage = chain([connection.unavailable("an outage")], repeat(DEFAULT))
        monkeypatch.setattr(
            connection, "request", Mock(wraps=connection.request, side_effect=outage)
        )
        thread = threading.Thread(target=lambda: order.work(own, concurrency=2), daemon=True)
        thread.start()
        assert [begin(name).wait(30) for name in "ab"] == ["commit"] * 2
        assert (hanging.wait(0), failing.wait(0)) == (None, None)
        failing.rollback()  # the undo does not wait for the step's backoff
        assert failing.wait(30, until="finished") == "abort"
        resume.set()
        assert hanging.wait(30, until="finished") == "commit"
    thread.join(WAIT_TIMEOUT)
    assert not thread.is_alive()


def test_coroutines_are_cancelled_with_the_worker_and_at_the_timeout(
    cluster: InspectedCluster,
) -> None:
    started = asyncio.Event()

    async def hang(_: Message) -> None:
        started.set()
        await asyncio.Event().wait()

    async def main() -> None:
        async with cluster.async_client() as client, asyncio.timeout(WAIT_TIMEOUT):
            order = Order(x=[asyncio.CancelledError(), hang, hang])
            run = await order.run(client, wait=0)
            task = asyncio.create_task(order.work(client))
            await started.wait()
            task.cancel()
            await asyncio.wait([task])
            for seconds in (9.99, 1):
                cluster.advance(seconds)
                await order.work(client, once=True)
            assert (await run.wait(0, until="finished"), order.calls) == ("abort", "xxxX")

    asyncio.run(main())


def test_mistakes_are_rejected_before_the_saga_begins(client: Client) -> None:
    def run(function: Any) -> None:
        order = Saga("order")
        order.step(print).undo(function)
        order.run(client)

    mistakes: dict[str, Callable[[], object]] = {
        "without": lambda: Saga("a/b"),
        "has 239 bytes": lambda: Saga("é" * 116),
        "already has a step": lambda: Order("xx"),
        "no steps": lambda: Order("").work(client),
        "concurrency": lambda: Order().work(client, concurrency=0),
        "AsyncClient": lambda: run(asyncio.sleep),
        "one argument": lambda: run(lambda: None),
    }
    for text, mistake in mistakes.items():
        with pytest.raises(Malformed, match=text):
            mistake()
    assert Order().run(client).id == 1


def test_longest_name_runs_only_with_a_short_key(client: Client) -> None:
    order = Saga("x" * 231)
    order.step(print)
    with pytest.raises(Malformed, match="shorten the saga's name"):
        order.start(client)
    run = order.start(client, key="k" * 18)
    order.work(client, once=True)
    assert run.wait(0) == "commit"
