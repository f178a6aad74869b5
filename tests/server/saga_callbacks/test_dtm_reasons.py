"""Why a dtm transaction aborted, as `wait_result` and `rollback_reason` report it."""

import json

import pytest

from raftcoord.commands import TransactionBounds
from tests.server.saga_callbacks.dtm_helpers import CHECK, DAY, Dtm, with_dtm

BALANCE = b'{"message": "Insufficient balance"}'
REASON = f"branch 02 failed: {BALANCE.decode()}"


async def reason(dtm: Dtm) -> str:
    return (await dtm.query())["transaction"]["rollback_reason"]


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        ((409, BALANCE), REASON),
        ((200, "FAILURE 余额不足".encode()), "branch 02 failed: FAILURE 余额不足"),
        ((409, b"no \xff"), "branch 02 failed: no \ufffd"),
        ((409, b"x" * 999), "branch 02 failed: " + "x" * TransactionBounds.CALLBACK_ERROR),
        ((409, b""), "branch 02 failed"),
    ],
    ids=["json", "utf-8", "other-encoding", "long", "empty"],
)
def test_the_refusal_reaches_the_client(response: tuple[int, bytes], expected: str) -> None:
    @with_dtm
    async def run(dtm: Dtm) -> None:
        dtm.responses["do2"] = response
        assert await dtm.call("submit", "saga", 3, wait_result=True) == 409
        assert json.loads(dtm.text)["message"] == await reason(dtm) == expected

    run()


@with_dtm
async def test_the_refusal_outlasts_failing_compensations_and_the_leader(dtm: Dtm) -> None:
    dtm.responses = {"do2": (409, BALANCE), "undo2": (500, b"down")}
    await dtm.call("submit", "saga", 2)
    assert (await dtm.after(3_000)).count("undo2") > TransactionBounds.KEPT_ATTEMPTS
    for status in ("aborting", "failed"):
        dtm.restart()
        assert (await dtm.after(400)).endswith(status)
        assert await dtm.call("submit", "saga", 2, wait_result=True) == 409
        assert json.loads(dtm.text)["message"] == await reason(dtm) == REASON
        dtm.responses.clear()


@with_dtm
async def test_the_refusal_of_query_prepared_is_reported(dtm: Dtm) -> None:
    dtm.responses["check"] = (409, b"rolled back")
    await dtm.call("prepare", "msg", 1, **CHECK)
    assert await dtm.after(60) == "check failed"
    assert await reason(dtm) == "branch initiator failed: rolled back"


@with_dtm
async def test_the_refusal_does_not_reveal_a_header(dtm: Dtm) -> None:
    dtm.responses["do1"] = (409, b"bad token hunter2")
    await dtm.call("submit", "saga", 1, wait_result=True, branch_headers={"Token": "hunter2"})
    assert "bad token" in dtm.text
    assert "hunter2" not in dtm.text + await reason(dtm)


@pytest.mark.parametrize("status", [500, 425])
@pytest.mark.parametrize(("count", "attempts"), [(0, 4), (2, 2), (9, 1)])
def test_retry_limit_aborts_within_wait_result(status: int, count: int, attempts: int) -> None:
    @with_dtm
    async def run(dtm: Dtm) -> None:
        dtm.responses["do2"] = (status,)
        limit = {"retry_limit": 3, "retry_count": count}
        assert await dtm.call("submit", "saga", 3, wait_result=True, **limit) == 409
        assert "exceeded retry_limit" in dtm.text
        assert await dtm.after() == "do1 " + "do2 " * attempts + "undo2 undo1 failed"

    run()


@with_dtm
async def test_retry_limit_does_not_apply_to_a_compensation(dtm: Dtm) -> None:
    dtm.responses = {"do1": (409,), "undo1": (500,)}
    await dtm.call("submit", "saga", 1, retry_limit=1, retry_interval=DAY)
    assert await dtm.after(0.5 * DAY) == "do1 undo1 aborting"
    dtm.responses["undo1"] = (425,)
    assert (await dtm.after(4 * DAY)).endswith("undo1 undo1 undo1 aborting")
    dtm.responses.clear()
    await dtm.operate("retry")
    assert await dtm.after() == "undo1 failed"
