"""Attempts in the history of a transaction, and in the node's log."""

import asyncio
import logging
from typing import Any

import pytest

from raftcoord.commands import AdvanceClock
from raftcoord.consensus import slowness
from raftcoord.machine.transactions.views import TransactionView
from raftcoord.server.saga_callbacks import notes, outages
from raftcoord.server.saga_callbacks.sender import HttpResponse
from tests.server.saga_callbacks.helpers import begin_many, taking
from tests.server.saga_callbacks.leader import SagaLeader, in_skipped_time


def history(view: TransactionView) -> list[tuple[str | None, int, str]]:
    return [(one.decision, one.status, one.text) for one in view.participants["a"].attempts]


def lines(caplog: pytest.LogCaptureFixture) -> list[tuple[str, dict[str, Any]]]:
    return [(record.levelname, vars(record)["about"]) for record in caplog.records]


@in_skipped_time
async def test_each_attempt_is_reported_even_if_success_follows_at_once() -> None:
    leader = SagaLeader()
    refusal, receipt = HttpResponse(409, b"no credit\n"), HttpResponse(200, b"receipt")
    leader.script("a", HttpResponse(500, b"\xff" + "é".encode() * 9_000), refusal, 503, receipt)
    await leader.begin("a", retry_interval=1)
    assert history(await leader.after(0)) == [
        (None, 500, "\ufffd" + "é" * 199),
        (None, 409, "no credit"),
        ("abort", 503, ""),
        ("abort", 200, ""),
    ]


@in_skipped_time
async def test_a_request_that_outlasts_its_transaction_is_reported_with_its_time() -> None:
    leader = SagaLeader()
    leader.sender.responses["http://r/a"] = taking(60)
    await leader.begin("a", seconds=5)
    await leader.after(6)
    saga = await leader.after(8.9)
    assert history(saga) == [(None, 0, "no answer within 10 s")]
    assert saga.participants["a"].attempts[0].ago == 5_000


@pytest.mark.parametrize("fault", ["storage-full", "answer-lost"])
def test_a_report_is_recorded_once_although_its_entry_fails(fault: str) -> None:
    @in_skipped_time
    async def run() -> None:
        leader = SagaLeader()
        leader.script("a", 500)
        await leader.begin("a", retry_interval=600_000)
        leader.node.faults.append(fault)
        assert history(await leader.after(60)) == [(None, 500, "")]

    run()


@pytest.mark.parametrize(
    "answer",
    [
        HttpResponse(401, b"bad header Bearer hunter2; bad token hunter2"),
        HttpResponse(409, b"x" * 196 + b"hunter2"),
        "the response is not valid HTTP: hunter2",
    ],
)
def test_an_echoed_header_is_hidden(answer: Any, caplog: pytest.LogCaptureFixture) -> None:
    @in_skipped_time
    async def run() -> None:
        leader = SagaLeader()
        leader.sender.responses["http://r/a"] = answer
        await leader.begin("a", headers={"Authorization": "Bearer hunter2"})
        shown = f"{await leader.after(2)} {lines(caplog)}"
        assert "[hid" in shown
        assert "hunt" not in shown

    run()


@in_skipped_time
async def test_entries_are_bounded_and_a_priority_note_skips_the_backlog() -> None:
    leader = SagaLeader()
    leader.sender.responses["http://r/a"] = HttpResponse(500, "🔥".encode() * 200)
    await begin_many(leader, 200, "a", retry_interval=50, max_retry_interval=2_000)
    await asyncio.sleep(0.9)
    leader.script("b", 500)
    number = await leader.begin("b", vote_attempts=1)
    await asyncio.sleep(0.05)
    assert leader.machine.transactions.get(number).reason == "attempts"
    await asyncio.sleep(4)
    await leader.submit(AdvanceClock(1))
    assert notes.ENTRY_BYTES / 2 < max(map(len, leader.node.entries)) < notes.ENTRY_BYTES + 9_000
    assert all(leader.callback(one, "a").attempts for one in range(1, 201))


def test_an_outage_is_logged_once_a_minute_and_so_is_its_end(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO, "raftcoord.callbacks")
    url = "http://r/a?token=hunter2"

    @in_skipped_time
    async def run() -> None:
        leader = SagaLeader()
        leader.sender.responses[url] = "not valid HTTP: POST /a?token=hunter2"
        await begin_many(leader, 3, {"a": url}, max_retry_interval=5_000)
        await asyncio.sleep(150)
        leader.sender.responses[url] = 200
        await asyncio.sleep(5)
        logged = lines(caplog)
        assert [level for level, _ in logged] == ["WARNING"] * 3 + ["INFO"]
        failures = sum(about["failures"] for _, about in logged)
        assert failures == leader.notifier.attempts["vote", "failed"]
        assert logged[0][1] == {
            "url": "http://r/a",
            "participant": "a",
            "transaction": 1,
            "failures": 1,
            "error": "not valid HTTP: POST /a",
        }

    run()


def test_flapping_and_ids_in_paths_do_not_flood_the_log(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "raftcoord.callbacks")
    log = outages.OutageLog()
    for second in range(50):
        log.failed("http://r/a", 1, "a", "refused", second)
        log.succeeded("http://r/a")
    assert [level for level, _ in lines(caplog)] == ["WARNING", "INFO"]
    caplog.clear()
    for order in range(1_000):
        log.failed(f"http://r/{order}", order, "a", "refused", 100)
    assert len(caplog.records) == slowness.LINES
