"""dtm's protocol, from the client's HTTP request to the requests to branches, in virtual time."""

import asyncio
import json

import pytest

from raftcoord.commands import (
    BudgetBounds,
    DtmBounds,
    RetryCallbacks,
    RollbackTransaction,
    SetBudget,
)
from raftcoord.machine.successor import Successor
from raftcoord.server.config.sections import HttpConfig
from raftcoord.server.saga_callbacks import limits, notifier
from raftcoord.server.saga_callbacks.sender import HttpRequest, HttpResponse
from tests.server.handling.access_helpers import ApiClient, identity
from tests.server.saga_callbacks.dtm_helpers import CHECK, DAY, Dtm, with_dtm
from tests.server.saga_callbacks.leader import in_skipped_time


@with_dtm
async def test_request_format(dtm: Dtm) -> None:
    steps = [{"action": "http://r/a?x=1", "data": '{"é": 1}'}, {"action": "http://r/b"}]
    options = {"branch_headers": {"content-type": "text/xml"}, "request_timeout": 7}
    assert await dtm.call("submit", "saga", gid="../a &+", own=steps, unused=1, **options) == 200
    await asyncio.sleep(1)
    query = "gid=..%2Fa+%26%2B&trans_type=saga&branch_id=0{}&op=action"
    headers = {"Content-Type": "text/xml", "User-Agent": "raftcoord"}
    assert dtm.sent == [
        ("POST", f"http://r/a?x=1&{query.format(1)}", headers, '{"é": 1}'.encode(), 7),
        ("GET", f"http://r/b?{query.format(2)}", headers, b"", 7),
    ]


@with_dtm
async def test_saga_retries_a_step_and_ignores_repeated_submits(dtm: Dtm) -> None:
    dtm.responses["do2"] = (204,)
    assert await dtm.call("submit", "saga", 3) == await dtm.call("submit", "saga", 4) == 200
    assert await dtm.after(50) == "do1 do2 do2 do2 submitted"  # at about 0, 10 and 30 s
    dtm.responses.clear()
    dtm.restart()
    assert await dtm.after(50) == "do2 do3 succeed"
    assert await dtm.call("submit", "saga", 3) == 200
    assert await dtm.call("submit", "msg", 3) == 400
    assert await dtm.after() == "succeed"


@with_dtm
async def test_a_failing_compensation_blocks_earlier_ones(dtm: Dtm) -> None:
    dtm.responses = {"do3": (200, b'{"dtm_result": "FAILURE"}'), "undo2": (409,)}
    await dtm.call("submit", "saga", 4, retry_interval=DAY)
    assert await dtm.after(1.1 * DAY) == "do1 do2 do3 undo3 undo2 undo2 aborting"
    found = await dtm.query()
    assert found["transaction"]["rollback_reason"] == 'branch 03 failed: {"dtm_result": "FAILURE"}'
    assert [row["op"] for row in found["branches"]] == ["compensate", "action"] * 4
    statuses = " ".join(row["status"] for row in found["branches"])
    assert statuses == "prepared succeed prepared succeed succeed failed prepared prepared"
    assert await dtm.call("submit", "saga", 4) == 409
    dtm.responses.clear()
    await dtm.operate("retry")
    assert await dtm.after() == "undo2 undo1 failed"


@with_dtm
async def test_ongoing_is_polled_until_the_timeout(dtm: Dtm) -> None:
    dtm.responses["do1"] = (425,)
    await dtm.call("submit", "saga", 2, retry_interval=2, timeout_to_fail=13)
    assert await dtm.after(7) == "do1 " * 4 + "submitted"
    dtm.responses["do1"] = (409, b"ONGOING")
    assert await dtm.after(6.5) == "do1 " * 3 + "undo1 failed"


@with_dtm
async def test_empty_urls_succeed_in_their_turn(dtm: Dtm) -> None:
    dtm.responses["b"] = (409,)
    steps = [{"compensate": "http://r/a"}, {"action": "http://r/b"}, {"compensate": "http://r/c"}]
    await dtm.call("submit", "saga", own=[*steps, {"action": "http://r/d"}])
    assert await dtm.after() == "b a failed"
    for kind in ("saga", "msg"):
        assert await dtm.call("submit", kind, gid=kind, wait_result=True) == 200


@with_dtm
async def test_concurrent_saga_follows_its_orders(dtm: Dtm) -> None:
    dtm.responses = {"do1": (500,), "undo3": (500,)}
    custom = json.dumps({"concurrent": True, "orders": {2: [1], 3: [0, 2]}})
    await dtm.call("submit", "saga", 4, custom_data=custom)
    assert await dtm.after() == "do1 do2 do3 submitted"
    await dtm.operate("rollback")
    assert await dtm.after() == "undo1 undo3 aborting"
    await dtm.operate("forget")
    assert await dtm.after(60) == "failed"


@with_dtm
async def test_tcc_confirms_the_last_branch_first(dtm: Dtm) -> None:
    assert await dtm.register(1) == 409
    assert await dtm.call("prepare", "tcc") == await dtm.call("prepare", "tcc") == 200
    assert await dtm.register(1) == await dtm.register(1, "registerXaBranch") == 200
    assert await dtm.register(2, "registerTccBranch") == 200
    assert await dtm.register(2, data="other") == 400
    assert await dtm.after(30) == "prepared"
    dtm.responses["do2"] = (409,)
    assert await dtm.call("submit", "tcc") == 200
    assert await dtm.after() == "do2 submitted"
    assert await dtm.register(3) == await dtm.call("abort", "tcc") == 409
    assert await dtm.call("prepare", "tcc") == 409
    dtm.responses.clear()
    assert await dtm.after(20) == "do2 do1 succeed"


@with_dtm
async def test_tcc_is_cancelled_by_timeout_or_abort(dtm: Dtm) -> None:
    await dtm.call("prepare", "tcc")
    assert await dtm.register(1) == await dtm.register(2) == 200
    assert await dtm.after(35) == "undo2 undo1 failed"
    assert await dtm.register(2) == await dtm.call("submit", "tcc") == 409
    assert await dtm.after(3_600) == "unknown"
    assert await dtm.call("submit", "tcc") == 404
    assert await dtm.call("prepare", "tcc") == await dtm.register(1) == 200
    assert await dtm.call("abort", "tcc", rollback_reason="sold out", wait_result=True) == 200
    assert await dtm.after() == "undo1 failed"
    assert (await dtm.query())["transaction"]["rollback_reason"] == "sold out"


@with_dtm
async def test_prepared_message_outlasts_every_timeout(dtm: Dtm) -> None:
    dtm.responses["check"] = (500,)
    await dtm.call("prepare", "msg", 2, retry_interval=DAY, **CHECK)
    dtm.restart()
    assert await dtm.after(34) == "prepared"
    await asyncio.sleep(2)
    assert dtm.sent[0][:2] == ("GET", "http://r/check?gid=g&trans_type=msg&branch_id=00&op=msg")
    assert set((await dtm.after(40 * DAY)).split()) == {"check", "prepared"}
    assert "expires_in" not in (await dtm.request("GET", "/v1/transactions/1")).json()
    dtm.responses.clear()
    await dtm.operate("retry")
    assert await dtm.after() == "check do1 do2 succeed"


@with_dtm
async def test_prepared_message_is_discarded_by_its_sender(dtm: Dtm) -> None:
    dtm.responses["check"] = (409,)
    await dtm.call("prepare", "msg", 1, gid="other", **CHECK)
    assert await dtm.call("abort", "msg", gid="other") == 200
    await dtm.call("prepare", "msg", 1, **CHECK)
    assert await dtm.after(60) == "check failed"
    assert await dtm.call("submit", "msg", 1) == 409


@with_dtm
async def test_message_delay_and_order(dtm: Dtm) -> None:
    dtm.responses["do1"] = (409,)
    await dtm.call("prepare", "msg", 2, **CHECK)
    await dtm.call("submit", "msg", 2, custom_data='{"Delay": 60}')
    assert await dtm.after(59) == "submitted"
    assert await dtm.after(5) == "do1 submitted"
    await dtm.call("submit", "msg", 2, gid="other", concurrent=True)
    assert await dtm.after() == "do1 do2 submitted"
    dtm.responses.clear()


@with_dtm
async def test_wait_result_reports_failure_only_after_an_abort(dtm: Dtm) -> None:
    for status, expected in ((200, 200), (409, 409), (500, 425)):
        dtm.responses["do2"] = (status,)
        options = {"gid": str(status), "wait_result": True, "request_timeout": 8}
        async with asyncio.timeout(8 if status == 500 else 1):
            assert await dtm.call("submit", "saga", 2, **options) == expected
    dtm.responses.clear()


@with_dtm
async def test_requests_wait_for_an_election(dtm: Dtm) -> None:
    dtm.node.has_leader = False
    assert await dtm.call("submit", "saga", 1) == 503
    requests = asyncio.gather(dtm.call("submit", "saga", 1), dtm.query())
    await asyncio.sleep(20)
    dtm.node.has_leader = True
    status, found = await requests
    assert (status, "transaction" in found) == (200, True)
    dtm.node.faults.append("silent")
    assert await dtm.call("submit", "saga", 1, gid="other") == 503
    assert "outcome-unknown" in dtm.text


@with_dtm
async def test_restore_stops_open_transactions_and_continues_decided_ones(dtm: Dtm) -> None:
    await dtm.call("prepare", "msg", 1, gid="open", **CHECK)
    await dtm.call("submit", "msg", 1, custom_data='{"delay": 9}')
    successor = Successor()
    successor.restore(dtm.machine.pack())
    dtm.restart(successor.found_cluster("old"))
    assert await dtm.after(60) == "do1 succeed"
    assert await dtm.call("submit", "msg", 1, gid="open") == 410
    await dtm.operate("forget")


@with_dtm
async def test_unsupported_and_invalid_requests_name_the_cause(dtm: Dtm) -> None:
    for cause, fields in {
        "'xa'": {"trans_type": "xa"},
        "'workflow'": {"trans_type": "workflow"},
        "protocol": {"protocol": "grpc"},
        "topic": {"own": [{"action": "topic://a"}]},
        "not an http": {"own": [{"action": "r:9/busi.Busi/Do"}]},
        "'host'": {"branch_headers": {"host": "other"}},
        "'a'": {"branch_headers": {"a": "b\r\nc: d"}},
        "cycle": {"custom_data": '{"orders": {"0": [0]}}'},
        "unknown step": {"custom_data": '{"orders": {"0": [-1]}}'},
        "branch_headers": {"branch_headers": ["a"]},
        "custom_data": {"custom_data": "{"},
        "each step": {"payloads": ["", ""]},
        "131072": {"payloads": ["x" * DtmBounds.DTM_BYTES]},
        "gid is empty": {"gid": ""},
        "timeout_to_fail": {"timeout_to_fail": -1},
    }.items():
        assert await dtm.call("submit", "saga", 1, **fields) == 400
        assert cause in dtm.text
    assert await dtm.call("prepare", "msg", 1) == await dtm.call("abort", "saga") == 400
    assert await dtm.call("submit", "saga", own=[{"compensate": "http://other/"}]) == 403
    assert await dtm.call("prepare", "msg", query_prepared="http://other/") == 403
    assert await dtm.call("registerBranch", "tcc", branch_id="1", cancel="http://other/") == 403
    assert await dtm.after() == "unknown"


@with_dtm
async def test_limits_reject_growth_but_no_decision(dtm: Dtm) -> None:
    await dtm.call("prepare", "tcc")
    assert await dtm.register(0, data="x" * 100_000) == 200
    await dtm.call("prepare", "msg", 1, gid="message", **CHECK)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(BudgetBounds, "MEMORY_LIMIT_MIN", 1)
        await dtm.submit(SetBudget({"transactions": 100_000}))
        assert await dtm.register(1, data="x" * 10_000) == 429
        assert await dtm.call("submit", "msg", gid="other") == 429
        patch.setattr(DtmBounds, "DTM_BRANCHES", 1)
        assert await dtm.register(1) == 400
        assert await dtm.call("submit", "tcc", wait_result=True) == 200
        assert await dtm.call("submit", "msg", 1, gid="message") == 200
    assert await dtm.after() == "do0 do1 succeed"
    assert dtm.machine.transactions.bytes > 100_000


@with_dtm
async def test_access_control_and_hidden_headers(dtm: Dtm) -> None:
    begun = await dtm.request("POST", "/v1/access:begin", {"identity": "root"})
    admin = ApiClient(dtm, begun.json()["credential"])
    assert (await dtm.query())["status"] == 403
    await identity(admin, "legacy", "read transactions")
    assert await dtm.call("submit", "saga", 1) == await dtm.call("abort", "tcc") == 403
    assert await dtm.register(1) == 403
    await identity(admin, "legacy", "write transactions")
    dtm.responses["do1"] = (500, b"bad token hunter2")
    assert await dtm.call("submit", "saga", 1, branch_headers={"Token": "hunter2"}) == 200
    assert await dtm.after(2) == "do1 submitted"
    listed = (await admin("GET", "/v1/transactions?prefix=dtm/")).json()
    assert listed["transactions"][0]["key"] == "dtm/g"
    assert "hunter2" not in f"{listed} {await dtm.query()}"
    dtm.responses.clear()


@in_skipped_time
async def test_it_needs_the_configuration_key() -> None:
    default = Dtm(enabled=HttpConfig().dtm)
    assert await default.call("submit", "saga", 1) == 404
    assert "http.dtm_protocol" in default.text


@in_skipped_time
async def test_ongoing_does_not_lengthen_the_backoff() -> None:
    dtm = Dtm()
    dtm.responses["do1"] = (425,)
    await dtm.call("submit", "saga", 1)
    await dtm.after(55)
    dtm.responses["do1"] = (502,)
    await dtm.after(7)
    assert "502" in dtm.callback(1, "01").error
    assert dtm.callback(1, "01").next_in <= 12_500


@in_skipped_time
async def test_a_retry_keeps_the_delay_of_a_message() -> None:
    dtm = Dtm()
    await dtm.call("submit", "msg", 1, custom_data='{"delay": 600}')
    await dtm.submit(RetryCallbacks(1))
    assert await dtm.after(590) == "submitted"
    assert await dtm.after(20) == "do1 succeed"


@in_skipped_time
async def test_a_compensation_does_not_queue_behind_hanging_actions() -> None:
    dtm, last = Dtm(), limits.MIN_PER_ENDPOINT + 1

    async def send(request: HttpRequest) -> HttpResponse:
        await asyncio.sleep(60 if "/do1" in request.url else 0)
        return HttpResponse(200)

    dtm.sender.send = send
    for number in range(last):
        await dtm.call("submit", "saga", 1, gid=f"g{number}")
    await dtm.after(1)
    await dtm.submit(RollbackTransaction(last))
    await dtm.after(1)
    assert dtm.machine.transactions.get(last).state == "finished"
    await dtm.after(200)
    assert dtm.notifier.attempts == {("vote", "ok"): last - 1, ("abort", "ok"): 1}


@in_skipped_time
async def test_the_check_backs_of_submitted_messages_do_not_pile_up() -> None:
    dtm, options = Dtm(), {"timeout_to_fail": 86_400, "query_prepared": "http://r/check"}
    for number in range(2 * notifier.SLACK):
        for route in ("prepare", "submit"):
            await dtm.call(route, "msg", 1, gid=f"g{number}", **options)
    await dtm.after(1)
    assert dtm.notifier.attempts == {("commit", "ok"): 2 * notifier.SLACK}
    assert dtm.scheduled_attempts < 1.5 * notifier.SLACK


@in_skipped_time
async def test_wait_result_outlasts_the_branch_timeout() -> None:
    dtm = Dtm(branch_timeout=15)

    async def send(request: HttpRequest) -> HttpResponse:
        assert request.timeout == 15
        await asyncio.sleep(14)
        return HttpResponse(200)

    dtm.sender.send = send
    assert await dtm.call("submit", "saga", 1, wait_result=True) == 200
