"""Sagas and TCC on a leader with fake participants, in virtual time."""

import asyncio
import json
from string import ascii_lowercase

import pytest

from raftcoord.commands import (
    DROPPED_RESULT,
    ForgetTransaction,
    RetryCallbacks,
    RollbackTransaction,
    VoteTransaction,
)
from raftcoord.machine.successor import Successor
from raftcoord.machine.transactions import listing
from raftcoord.server.saga_callbacks.sender import HttpResponse
from tests.server.saga_callbacks.leader import SagaLeader, in_skipped_time

DAY = 86_400


@in_skipped_time
async def test_steps_run_in_order_and_receive_earlier_results() -> None:
    leader = SagaLeader()
    leader.respond("a", body=b'{ "shelf": 4 }\n')
    leader.respond("b", 204)
    await leader.begin("abc")
    saga = await leader.after(1)
    assert (saga.state, saga.decision, saga.step) == ("finished", "commit", None)
    assert leader.requests() == ["do a", "do b", "do c"]
    results = [message["results"] for _, _, message in leader.sender.received]
    assert results == [{}, {"a": {"shelf": 4}}, {"a": {"shelf": 4}}]


@in_skipped_time
async def test_a_refusal_undoes_the_steps_last_first() -> None:
    leader = SagaLeader()
    leader.respond("b")
    leader.respond("c", 409, b'"no credit"')
    await leader.begin("abcd")
    saga = await leader.after(1)
    assert leader.requests() == ["do a", "do b", "do c", "abort c", "abort b", "abort a"]
    assert leader.sender.max_concurrent == 1
    assert (saga.state, saga.decision, saga.reason) == ("finished", "abort", "vote")
    assert saga.participants["c"].result == b'"no credit"'


@pytest.mark.parametrize(("status", "decision"), [(200, "commit"), (409, "abort")])
def test_tcc_tries_all_at_once_and_sends_the_decision(status: int, decision: str) -> None:
    @in_skipped_time
    async def run() -> None:
        leader = SagaLeader()
        leader.respond("a", status)
        leader.respond("b")
        await leader.begin("ab", "at_once")
        assert (await leader.after(1)).state == "finished"
        assert leader.requests()[:2] == ["do a", "do b"]
        assert sorted(leader.requests()[2:]) == [f"{decision} a", f"{decision} b"]

    run()


@in_skipped_time
async def test_a_timeout_undoes_the_failing_step_without_its_backoff() -> None:
    leader = SagaLeader()
    leader.respond("b", 500)
    await leader.begin("abc", seconds=1_000)
    saga = await leader.after(990)
    assert (saga.step, leader.callback(1, "b").error) == ("b", "the response status was 500")
    assert [leader.callback(1, name).active for name in "abc"] == [False, True, False]
    saga = await leader.after(10)
    assert (saga.state, saga.reason) == ("finished", "timeout")
    assert leader.requests()[-3:] == ["do b", "abort b", "abort a"]
    assert leader.sender.received[-2][2]["vote"] is None


@pytest.mark.parametrize(("ask", "seconds"), [("at_once", 60), ("in_order", 1)])
def test_each_attempt_of_an_undo_gets_a_result_that_came_after_the_abort(
    ask: str, seconds: int
) -> None:
    seen = []

    async def slow(message: dict[str, object]) -> HttpResponse:
        seen.append((message["decision"], message["results"], message.get("expires_in")))
        await asyncio.sleep(3)
        return HttpResponse(503 if len(seen) == 2 else 200, b"7")

    @in_skipped_time
    async def run() -> None:
        leader = SagaLeader()
        leader.sender.responses["http://r/a"] = slow
        leader.respond("b", 409)
        await leader.begin("ab", ask, seconds)
        assert (await leader.after(2)).decision == "abort"
        assert (await leader.after(20)).state == "finished"

    run()
    assert seen == [(None, {}, seconds), *[("abort", {"a": 7}, None)] * 2]


@in_skipped_time
async def test_an_undo_that_fails_for_two_days_is_kept_and_blocks_no_other() -> None:
    leader = SagaLeader()
    leader.respond("b", undo=500)
    leader.respond("c", 409)
    await leader.begin("abc")
    assert (await leader.after(2)).participants["a"].acked
    saga = await leader.after(2 * DAY)
    transactions = leader.machine.transactions
    assert (saga.undoing, saga.step, transactions.count_of("undoing")) == (True, "b", 1)
    assert (
        listing.page(transactions, "undoing")[0]
        == listing.page(transactions, "aborted")[0]
        == [saga]
    )
    assert leader.notifier.attempts["abort", "failed"] > 2 * DAY / 300
    assert leader.callback(1, "b").attempts > 2 * DAY / 300
    leader.respond("b")
    assert (await leader.after(300)).state == "finished"


@in_skipped_time
async def test_an_operator_retries_rolls_back_and_forgets() -> None:
    leader = SagaLeader()
    leader.respond("a", 503, undo=503)
    await leader.begin("ab")
    await leader.after(1_000)
    for command, expected in ((RetryCallbacks(1), "do a"), (RollbackTransaction(1), "abort a")):
        leader.sender.received.clear()
        await leader.submit(command)
        await leader.after(0)
        assert leader.requests() == [expected]
    await leader.submit(ForgetTransaction(1))
    assert not (await leader.after(1_000)).undoing
    assert leader.requests() == ["abort a"]


@in_skipped_time
async def test_a_retry_during_a_failing_request_skips_the_next_backoff() -> None:
    leader = SagaLeader()
    leader.respond("a", 503)
    await leader.begin("a")
    await asyncio.sleep(0.005)
    assert leader.sender.open
    await leader.submit(RetryCallbacks(1))
    await leader.after(0)
    assert leader.requests() == ["do a", "do a"]


@in_skipped_time
async def test_a_slow_participant_responds_202_and_votes_itself() -> None:
    leader = SagaLeader()
    leader.respond("a", 202)
    await leader.begin("ab")
    assert (await leader.after(0, await leader.begin("c"))).state == "finished"
    assert (await leader.after(60)).step == "a"
    await leader.submit(VoteTransaction(1, {"a": "commit"}, {"a": b"7"}))
    assert (await leader.after(0)).decision == "commit"
    await leader.after(600)
    assert leader.sender.received[-1][2]["results"] == {"a": 7}
    assert leader.requests()[-1] == "do b"


@in_skipped_time
async def test_a_new_leader_continues_with_the_same_participant() -> None:
    old = SagaLeader()
    old.sender.responses["http://r/b"] = None
    await old.begin("abc")
    await old.after(1)
    old.step_down()
    old.respond("b")
    new = SagaLeader(old)
    assert (await new.after(1)).decision == "commit"
    assert new.requests() == ["do a", "do b", "do b", "do c"]


@in_skipped_time
async def test_a_restored_cluster_lists_open_sagas_and_requests_no_vote() -> None:
    old = SagaLeader()
    old.respond("a", body=b"4")
    old.respond("b", 503)
    await old.begin("abc")
    await old.after(5)
    old.step_down()
    restored = Successor()
    restored.restore(old.machine.pack())
    old.machine.restore(restored.found_cluster("test"))
    old.node.applied = old.machine.applied
    old.sender.received.clear()
    new = SagaLeader(old)
    await asyncio.sleep(DAY)
    assert new.requests() == []
    transactions = new.machine.transactions
    (lost,), _ = listing.page(transactions, "lost")
    assert (lost.state, lost.step, lost.participants["a"].result) == ("lost", "b", b"4")
    await new.submit(ForgetTransaction(1))
    assert (transactions.count_of("lost"), len(transactions.progress.table)) == (0, 0)


def test_a_vote_counts_even_if_its_body_cannot_be_kept() -> None:
    size, count = 16_384, 4
    full = b'"' + b"x" * (size - 2) + b'"'
    cases = [
        (b"OK", None),
        (b'"\xff"', None),
        (b"[" + full + b"]", DROPPED_RESULT),
        (b"[" * 400 + b"]" * 400, DROPPED_RESULT),
        (b"9" * 30, DROPPED_RESULT),
        (full.replace(b"x", rb"\u0078"), full),
        *[(full, full)] * (count - 1),
        (b"1", DROPPED_RESULT),
        (b"", None),
    ]

    @in_skipped_time
    async def run() -> None:
        leader, names = SagaLeader(), ascii_lowercase[: len(cases)]
        for name, (body, _) in zip(names, cases, strict=True):
            leader.respond(name, body=body)
        await leader.begin(names)
        saga = await leader.after(1)
        assert saga.decision == "commit"
        assert [one.result for one in saga.participants.values()] == [kept for _, kept in cases]
        assert len(leader.requests()) == len(names)

    run()


@in_skipped_time
async def test_an_undo_gets_large_data_and_the_names_of_dropped_results() -> None:
    leader, meta, prices = SagaLeader(), {"cart": "x" * 65_000}, [0.5] * 4_000
    leader.respond("a", body=json.dumps(prices).encode())
    leader.respond("b", body=json.dumps("x" * 20_000).encode())
    leader.respond("c", 409)
    await leader.begin("abc", meta=meta)
    assert (await leader.after(1)).state == "finished"
    first, *_, undo = (message for _, _, message in leader.sender.received)
    assert "dropped_results" not in first
    assert (undo["meta"], undo["results"], undo["dropped_results"]) == (meta, {"a": prices}, ["b"])


@in_skipped_time
async def test_an_undo_follows_a_vote_that_arrives_after_the_abort() -> None:
    leader = SagaLeader()
    leader.respond("a")
    await leader.begin("a")
    await asyncio.sleep(0.005)
    await leader.submit(RollbackTransaction(1))
    assert (await leader.after(0)).state == "finished"
    assert (leader.requests(), leader.sender.max_concurrent) == (["do a", "abort a"], 1)
