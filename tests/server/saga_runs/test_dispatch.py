"""Which worker gets which run, and when."""

import asyncio
from typing import Any

import pytest

from raftcoord.server.runs.schedule import SPREAD_LEASES, UNKNOWN_STEP_DELAY
from tests.server.harness import sent
from tests.server.saga_runs.helpers import PREFIX, Cluster, in_cluster, number_of

AT_ONCE = 0.02
"""Virtual seconds that count as no delay."""
PLAIN_BEGIN = "/v1/transactions"
URL = "http://service.example/"


def about(seconds: float) -> Any:
    return pytest.approx(seconds, abs=0.06)


@in_cluster()
async def test_waiting_claim_shares_the_entry_of_the_begin(cluster: Cluster) -> None:
    claims = [await cluster.waiting(owner) for owner in "vw"]
    cluster.node.entries.clear()
    number = await cluster.begin()
    await cluster.sleep(1)
    assert (number_of(claims[0].result()), claims[1].done()) == (number, False)
    assert (len(cluster.node.entries), len(sent(cluster.node.entries))) == (1, 2)


@in_cluster()
async def test_new_run_does_not_overtake_one_that_has_just_become_due(cluster: Cluster) -> None:
    older = await cluster.begin()
    await cluster.report_failure(older)
    claim = await cluster.waiting()
    cluster.due_runs.skip(60)  # the claim is served only in the next iteration of the event loop
    await cluster.begin()
    assert number_of(await claim) == older


@in_cluster()
async def test_backlog_is_worked_off_in_order_with_one_request_a_step(cluster: Cluster) -> None:
    numbers = [await cluster.begin("ab") for _ in range(3)]
    cluster.node.entries.clear()
    run, executed = await cluster.claim(), []
    while run is not None:
        executed.append((number_of(run), run["due"], run["transaction"]["holders"]))
        first = await cluster.step(run, "a", next=True)
        assert (first["exact"], first["expires_in"], "next" in first) == (True, 86_400, False)
        run = (await cluster.step(run, "b", next=True))["next"]
    assert executed == [(number, "a", 1) for number in numbers]
    assert (len(sent(cluster.node.entries)), cluster.locked()) == (1 + 3 * 2, [])


@pytest.mark.parametrize("at", [0, 1], ids=["same gateway", "other gateway"])
@pytest.mark.parametrize(("path", "delay"), [("/v1/runs", 0), (PLAIN_BEGIN, 0.5)])
@in_cluster()
async def test_plain_begin_leaves_the_run_to_its_caller_for_half_a_second(
    cluster: Cluster, path: str, delay: float, at: int
) -> None:
    claim = await cluster.waiting(at=at)
    await cluster.begin(path=path)
    assert await cluster.seconds_until(claim) == about(delay)


@in_cluster()
async def test_caller_gets_its_own_run_by_id(cluster: Cluster) -> None:
    claim = await cluster.waiting()
    number = await cluster.begin(path=PLAIN_BEGIN)
    own = await cluster.claim("caller", id=number)
    assert (number_of(own), "due" in own) == (number, False)
    assert await claim is None


@pytest.mark.parametrize(
    "fields",
    [{"ask": None}, {"callbacks": {"a": URL}}, {"key": "steps/other/1"}],
    ids=["no order", "callback", "other saga"],
)
@in_cluster()
async def test_other_transactions_reach_no_worker(cluster: Cluster, fields: dict[str, Any]) -> None:
    cluster.server.allow(URL)
    claim = await cluster.waiting()
    await cluster.begin(**fields)
    assert await claim is None


async def fail_once(cluster: Cluster, **options: Any) -> int:
    """Begin a run, and let a worker report a failure of its step and release it."""
    number = await cluster.begin(retry_interval=20, **options)
    run = await cluster.claim()
    await cluster.report_failure(number)
    await cluster.release(run)
    return number


@in_cluster()
async def test_failed_step_comes_back_after_a_backoff_that_doubles(cluster: Cluster) -> None:
    number = await fail_once(cluster)
    for interval in (20, 40):
        claim = await cluster.waiting()
        assert 0.75 * interval - 0.1 <= await cluster.seconds_until(claim) <= interval
        assert claim.result()["due"] == "a"
        await cluster.report_failure(number)
        await cluster.release(claim.result())


@in_cluster()
async def test_new_queue_knows_a_backoff_and_a_claim_by_id_ignores_it(cluster: Cluster) -> None:
    number = await fail_once(cluster)
    assert await cluster.claim(at=1, wait=1) is None
    assert number_of(await cluster.claim(id=number)) == number


@in_cluster()
async def test_failure_without_a_lock_delays_a_queued_run(cluster: Cluster) -> None:
    assert await cluster.claim() is None
    await cluster.report_failure(await cluster.begin(retry_interval=20))
    assert await cluster.seconds_until(await cluster.waiting()) > 14


@pytest.mark.parametrize("end", ["retry", "rollback", "advance"])
@in_cluster()
async def test_backoff_ends_early(cluster: Cluster, end: str) -> None:
    number = await fail_once(cluster)
    claim = await cluster.waiting()
    if end == "advance":
        cluster.node.advance(20_000)
    else:
        await cluster.post(f"/v1/transactions/{number}/{end}", at=1)
    assert await cluster.seconds_until(claim) <= AT_ONCE


@in_cluster()
async def test_timeout_ends_a_backoff_for_the_undo(cluster: Cluster) -> None:
    await fail_once(cluster, timeout=5)
    claim = await cluster.waiting()
    assert await cluster.seconds_until(claim) == about(5)
    assert claim.result()["transaction"]["reason"] == "timeout"


@in_cluster()
async def test_worker_that_lacks_the_step_gets_the_run_last(cluster: Cluster) -> None:
    old, new = await cluster.waiting("old", steps=["b"]), await cluster.waiting(steps=["a", "b"])
    await cluster.begin("ab")
    assert await cluster.seconds_until(new) <= AT_ONCE
    await cluster.begin("ab")
    assert await cluster.seconds_until(old) == about(UNKNOWN_STEP_DELAY)


async def die(cluster: Cluster, runs: int, ttl: float = 4) -> list[float]:
    """Let a worker claim runs and lose its session. Return how long each claim has waited."""
    session, waits = await cluster.open_session(ttl), []
    for owner in range(runs):
        claim = asyncio.create_task(cluster.claim(str(owner), session=session, wait=60))
        waits.append(0.0)
        while not claim.done():
            await cluster.post(f"/v1/sessions/{session}/keepalive")
            await cluster.sleep(0.1)
            waits[-1] += 0.1
        assert number_of(claim.result())
    while cluster.locked():
        await cluster.sleep(0.1)
    return waits


@in_cluster()
async def test_runs_come_back_apart_from_the_second_death_in_a_row(cluster: Cluster) -> None:
    for _ in range(5):
        await cluster.begin()
    assert max(await die(cluster, 5) + await die(cluster, 5)) <= 0.1
    waits = await die(cluster, 5)
    assert min(waits[1:]) > 0.5
    assert sum(waits) <= SPREAD_LEASES * 4 + 0.5


@in_cluster()
async def test_finished_step_ends_a_series_of_deaths(cluster: Cluster) -> None:
    number = await cluster.begin("ab")
    await die(cluster, 1)
    await cluster.post(f"/v1/transactions/{number}/votes", {"participant": "a", "vote": "commit"})
    assert max(await die(cluster, 1) + await die(cluster, 1)) <= 0.1


@in_cluster()
async def test_health_counts_the_deaths_and_vote_attempts_does_not(cluster: Cluster) -> None:
    number = await cluster.begin(vote_attempts=1)
    for _ in range(3):
        await die(cluster, 1)
    cluster.node.advance(300_000)
    run = await cluster.claim()
    assert (run["transaction"]["state"], run["transaction"]["holders"]) == ("open", 4)
    assert "attempts" not in run["transaction"]["participants"]["a"]
    problems = (await cluster.request("GET", "/v1/cluster"))["problem_records"]
    overdue = [one["text"] for one in problems if one["code"] == "step-overdue"]
    assert f"a of transaction {number}" in overdue[0], "although its holder has only just begun"


@in_cluster()
async def test_pause_doubles_while_holders_release_without_progress(cluster: Cluster) -> None:
    await cluster.begin("ab")
    run = await cluster.claim()
    for pause in (1, 2, 4):
        await cluster.release(run)
        claim = await cluster.waiting()
        assert await cluster.seconds_until(claim) == about(pause)
        run = claim.result()
    await cluster.step(run, "a")
    await cluster.release(run)
    assert (await cluster.claim())["due"] == "b"


@in_cluster()
async def test_sessions_take_turns(cluster: Cluster) -> None:
    sessions = [cluster.session] * 3 + [await cluster.open_session()] * 3
    claims = [await cluster.waiting(str(n), session=one) for n, one in enumerate(sessions)]
    await asyncio.gather(*(cluster.begin() for _ in range(4)))
    await cluster.sleep()
    assert [claim.done() for claim in claims] == [True, True, False] * 2


@in_cluster()
async def test_loser_of_two_gateways_waits_for_the_next_run(cluster: Cluster) -> None:
    claims = [await cluster.waiting(str(at), at) for at in (0, 1)]
    cluster.node.entries.clear()
    for done in (1, 2):
        await cluster.begin(path=PLAIN_BEGIN)
        await cluster.sleep(1)
        assert sum(claim.done() for claim in claims) == done
    assert sorted(number_of(claim.result()) for claim in claims) == cluster.locked()
    assert len(sent(cluster.node.entries)) == 2 + 3, "one claim is wasted"


@in_cluster()
async def test_run_that_has_failed_since_its_choice_is_not_reported_as_due(
    cluster: Cluster,
) -> None:
    number = await cluster.begin()
    cluster.node.hold()
    slow = await cluster.waiting("slow", at=1)
    (propose,), cluster.node.held = cluster.node.held, None
    run = await cluster.claim()
    await cluster.report_failure(number)
    await cluster.release(run)
    propose()
    assert (number_of(await slow), "due" in await slow) == (number, False)


@in_cluster()
async def test_run_of_a_rejected_claim_or_step_goes_to_the_next_worker(cluster: Cluster) -> None:
    session = await cluster.open_session()
    ended, other = await cluster.waiting("v", session=session), await cluster.waiting()
    await cluster.request("DELETE", f"/v1/sessions/{session}")
    await cluster.begin(path=PLAIN_BEGIN)
    assert await cluster.seconds_until(other) == about(0.5)
    assert ended.result()["type"] == "session-gone"
    assert (await cluster.claim(session=session, wait=60))["type"] == "session-gone"
    following = await cluster.begin()
    assert (await cluster.step(other.result(), "z", next=True))["type"] == "unknown-participant"
    assert number_of(await cluster.claim("u")) == following


@in_cluster()
async def test_repeated_claim_returns_the_run_without_a_wait(cluster: Cluster) -> None:
    await cluster.begin()
    cluster.headers["Idempotency-Key"] = "ignored"
    run = await cluster.claim()
    assert (await cluster.claim(at=1, wait=60))["token"] == run["token"]
    await cluster.step(run, "a")
    assert await cluster.claim(id=0) is None


@in_cluster()
async def test_waiting_claim_gets_a_run_that_a_snapshot_has_skipped(cluster: Cluster) -> None:
    claim = await cluster.waiting(at=1)
    cluster.deaf.append(cluster.gateways[1])
    await cluster.begin()
    await cluster.sleep(1)
    assert not claim.done()
    cluster.deaf.pop().resync()
    assert await cluster.seconds_until(claim) <= AT_ONCE


@in_cluster()
async def test_stop_of_the_node_ends_the_wait(cluster: Cluster) -> None:
    claim = await cluster.waiting()
    assert cluster.server.gateway.has_waiters(), "a follower must learn of commits at once"
    cluster.server.gateway.close()
    await cluster.sleep()
    assert claim.result() is None
    assert (await cluster.claim(wait=60))["reason"] == "stopping"


@in_cluster()
async def test_watches_do_not_show_that_a_run_is_due(cluster: Cluster) -> None:
    await cluster.begin()
    shown = str(cluster.machine.feed.after(0))
    assert ("transaction.begun" in shown, "transaction.due" in shown) == (True, False)


@in_cluster()
async def test_key_with_two_prefixes_reaches_the_workers_of_the_longer(cluster: Cluster) -> None:
    claim = await cluster.waiting(at=1, prefix=f"{PREFIX}steps/inner/")
    await cluster.begin(key=f"{PREFIX}steps/inner/1")
    assert await cluster.seconds_until(claim) <= AT_ONCE
