"""The meaning of ordinary HTTP responses, and the options of a transaction, in virtual time."""

import asyncio
from email.utils import formatdate

import pytest

from raftcoord.commands import CallbackOptions, RetryCallbacks, RollbackTransaction
from raftcoord.server.retries import MAX_RETRY_AFTER, Backoff
from raftcoord.server.saga_callbacks.messages import SIGNATURE, sign
from raftcoord.server.saga_callbacks.sender import HttpResponse
from raftcoord.shared.network import retry_after
from tests.server.saga_callbacks.helpers import taking
from tests.server.saga_callbacks.leader import NOON, SECRET, SagaLeader, in_skipped_time

TRACEPARENT = f"00-{'1' * 32}-{'2' * 16}-01"


def redirect(location: str, status: int = 307) -> HttpResponse:
    return HttpResponse(status, headers={"Location": location})


@in_skipped_time
async def test_201_is_a_commit_vote_and_an_acknowledgement() -> None:
    leader = SagaLeader()
    leader.respond("a", 201, b"7", undo=201)
    await leader.begin("a", "at_once")
    done = await leader.after(1)
    assert (done.state, done.decision, done.participants["a"].result) == (
        "finished",
        "commit",
        b"7",
    )


@in_skipped_time
async def test_abort_on_names_further_refusals_of_a_vote() -> None:
    leader = SagaLeader()
    leader.script("a", 404, 402, 402)
    await leader.begin("a", abort_on=(402, 422))
    saga = await leader.after(5)
    assert (saga.state, saga.decision, saga.reason) == ("finished", "abort", "vote")
    assert leader.requests() == ["do a", "do a", "abort a", "abort a"]


@pytest.mark.parametrize("status", [202, 429, 503])
def test_retry_after_delays_the_next_attempt_also_for_a_new_leader(status: int) -> None:
    @in_skipped_time
    async def run() -> None:
        old = SagaLeader()
        old.script("a", *[HttpResponse(status, headers={"Retry-After": "90"})] * 2)
        await old.begin("a")
        await old.after(100)
        old.step_down()
        assert (await SagaLeader(old).after(100)).decision == "commit"
        assert old.times() == [0, 90, 180]

    run()


@pytest.mark.parametrize(
    ("headers", "seconds"),
    [
        ({}, 0),
        ({"Retry-After": " 7 "}, 7),
        ({"Retry-After": "0.5"}, 0.5),
        ({"Retry-After": "9" * 5_000}, 3_600),
        ({"Retry-After": formatdate(NOON + 30, usegmt=True)}, 30),
        ({"Retry-After": formatdate(NOON - 30, usegmt=True)}, 0),
        ({"Retry-After": "Fri, 31 Dec 9999 23:59:59 GMT"}, 3_600),
        ({"Retry-After": "Sun Nov  6 08:49:37 1994", "Date": "Sun, 06 Nov 1994 08:49:30 GMT"}, 7),
        *[({"Retry-After": text}, 0) for text in ("-1", "nan", "soon", "²", "32 Jan 2030 1:00")],
    ],
)
def test_retry_after_is_parsed_and_capped(headers: dict[str, str], seconds: float) -> None:
    assert retry_after(headers, NOON, MAX_RETRY_AFTER) == seconds


@in_skipped_time
async def test_three_redirects_are_followed_with_the_same_request() -> None:
    leader = SagaLeader()
    leader.sender.responses |= {
        "http://r/a": redirect("a/"),
        "http://r/a/": redirect("http://R:80/b?from=..%2Fa#top", 308),
        "http://r/b?from=../a": redirect("/x/../c"),
    }
    await leader.begin("a")
    assert (await leader.after(0)).decision == "commit"
    assert [url for _, url, _ in leader.sender.received][3:] == ["http://r/c"]
    assert leader.sender.sent == [leader.sender.sent[0]] * 4


@pytest.mark.parametrize(
    ("response", "requests", "error"),
    [
        (redirect("/ok/a"), 4, "the request was redirected more than 3 times"),
        (redirect("/admin?token=1"), 1, "does not allow the redirect to http://r/admin"),
        (redirect("/ok/%2e%2e/admin"), 1, "does not allow the redirect to http://r/admin"),
        (redirect("/ok/..%2fadmin"), 1, "has a path that can lead elsewhere"),
        (redirect("http://s/ok/a"), 1, "leads to another origin, http://s:80"),
        (redirect("//r:81/ok/a"), 1, "leads to another origin, http://r:81"),
        (redirect("https://r/ok/a"), 1, "leads to another origin, https://r:443"),
        (redirect("http://user@r/ok/b"), 1, "contains a user name"),
        (redirect("http://r:port/"), 1, "is not a valid URL"),
        (HttpResponse(307), 1, "has no Location header"),
        (redirect("/ok/b", 302), 1, "the response status was 302"),
    ],
)
def test_other_redirects_are_failures(response: HttpResponse, requests: int, error: str) -> None:
    @in_skipped_time
    async def run() -> None:
        leader = SagaLeader(allow="http://r:*/ok https://r/ok http://s/ok")
        leader.sender.responses["http://r/ok/a"] = response
        await leader.begin({"a": "http://r/ok/a"}, retry_interval=60_000)
        await leader.after(2)
        assert leader.callback(1, "a").error.endswith(error)
        assert len(leader.sender.received) == requests

    run()


@in_skipped_time
async def test_redirects_share_the_request_timeout() -> None:
    async def slow_redirect(message: object) -> HttpResponse:
        await asyncio.sleep(6)
        return redirect("/b")

    leader = SagaLeader()
    leader.sender.responses |= {"http://r/a": slow_redirect, "http://r/b": taking(6)}
    await leader.begin("a")
    (attempt,) = (await leader.after(12)).participants["a"].attempts
    assert (attempt.status, attempt.text) == (0, "no answer within 4 s")


@pytest.mark.parametrize("options", [{}, {"vote_attempts": 1}])
def test_202_is_polled_without_backoff_or_many_entries(options: dict[str, int]) -> None:
    @in_skipped_time
    async def run() -> None:
        leader = SagaLeader()
        leader.script("a", *[202] * 300)
        await leader.begin("a", **options)  # type: ignore[arg-type]
        before = leader.node.applied
        await asyncio.sleep(299.5)
        assert leader.node.applied - before <= 5
        assert leader.callback(1, "a").attempts == 0
        assert (await leader.after(1)).decision == "commit"
        assert leader.times() == list(range(301))
        assert leader.notifier.attempts == {("vote", "ongoing"): 300, ("vote", "ok"): 1}

    run()


def test_an_undo_does_not_wait_for_the_pause_after_a_202() -> None:
    @in_skipped_time
    async def run() -> None:
        leader = SagaLeader()
        leader.script("a", HttpResponse(202, headers={"Retry-After": "600"}))
        await leader.begin("a")
        await leader.after(2)
        await leader.submit(RollbackTransaction(1))
        assert (await leader.after(0)).state == "finished"

    run()


@pytest.mark.parametrize(
    ("options", "pauses"),
    [
        (CallbackOptions(), [1, 2, 4, 262.5]),
        (CallbackOptions(retry_interval=1), [0.001, 0.002, 0.004, 262.5]),
        (CallbackOptions(retry_interval=800_000), [700] * 4),
        (CallbackOptions(max_retry_interval=800), [0.7] * 4),
        (CallbackOptions(retry_interval=10_000, max_retry_interval=32_000), [10, 20, 28, 28]),
    ],
)
def test_the_backoff_doubles_up_to_its_limit(options: CallbackOptions, pauses: list[float]) -> None:
    backoff = Backoff.of(options, 1)
    assert [backoff.after(count, 0.5) for count in (1, 2, 3, 2_000)] == pytest.approx(pauses)
    assert backoff.after(2_000, 0.999) <= backoff.longest


@in_skipped_time
async def test_a_transaction_sets_its_timeout_and_intervals() -> None:
    leader = SagaLeader()
    leader.sender.responses |= {"http://r/a": taking(30), "http://r/b": taking(50)}
    await leader.begin("ab", request_timeout=40_000, retry_interval=100, max_retry_interval=100)
    await leader.after(200)
    assert leader.times() == pytest.approx([0, 30, 70.1, 110.2, 150.3, 190.4], abs=0.1)


@pytest.mark.parametrize("faults", [[], ["storage-full"] * 3])
def test_a_vote_gets_exactly_its_attempts_and_an_undo_more(faults: list[str]) -> None:
    @in_skipped_time
    async def run() -> None:
        leader = SagaLeader()
        leader.script("a", *[500] * 8)
        await leader.begin("a", vote_attempts=3, retry_interval=1)
        leader.node.faults += faults
        await asyncio.sleep(0.1)
        assert leader.machine.transactions.get(1).decision == (None if faults else "abort")
        await asyncio.sleep(5)
        await leader.submit(RetryCallbacks(1))
        saga = await leader.after(1)
        assert (saga.state, saga.reason) == ("finished", "attempts")
        assert leader.requests() == ["do a"] * 3 + ["abort a"] * 6

    run()


@in_skipped_time
async def test_a_vote_that_could_not_be_written_costs_no_attempt() -> None:
    leader = SagaLeader()
    leader.respond("a")
    await leader.begin("a", vote_attempts=1)
    leader.node.faults.append("storage-full")
    assert (await leader.after(5)).decision == "commit"


@in_skipped_time
async def test_requests_carry_the_headers_and_the_trace_context() -> None:
    leader = SagaLeader()
    given = {"Authorization": "Bearer abc", "user-agent": "shop"}
    forged = {SIGNATURE.lower(): "v1=0", "content-type": "text/xml"}
    await leader.begin("a", "at_once", headers=given | forged, trace={"traceparent": TRACEPARENT})
    await leader.after(0)
    assert leader.requests() == ["do a", "commit a"]
    for headers, body in leader.sender.sent:
        assert headers == {
            "Content-Type": "application/json",
            "User-Agent": "shop",
            "Authorization": "Bearer abc",
            "Traceparent": TRACEPARENT,
            **sign(SECRET, NOON, body),
        }
