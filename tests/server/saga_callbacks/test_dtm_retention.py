"""Requests for the gid of a finished transaction: within its retention, shrunk, and afterwards."""

import asyncio

import pytest

from tests.server.saga_callbacks.dtm_helpers import CHECK, DAY, Dtm, with_dtm
from tests.server.saga_callbacks.leader import in_skipped_time


@in_skipped_time
async def test_a_gid_runs_once_within_the_configured_retention() -> None:
    dtm = Dtm(retention=DAY)
    await dtm.call("submit", "saga", 1)
    assert await dtm.after(DAY - 1) == "do1 succeed"
    assert await dtm.call("submit", "saga", 1) == 200
    assert await dtm.after() == "succeed"
    assert await dtm.after(1) == "unknown"
    await dtm.call("submit", "saga", 1)
    assert await dtm.after() == "do1 succeed"


@pytest.mark.parametrize(
    ("kind", "end", "reason"),
    [
        ("saga", "submit", None),
        ("saga", "refusal", "a branch failed"),
        ("tcc", "submit", None),
        ("tcc", "abort", "rollback"),
        ("tcc", "timeout", "timeout"),
        ("msg", "submit", None),
        ("msg", "abort", "rollback"),
    ],
)
def test_a_shrunk_gid_keeps_its_status_and_never_runs_again(
    kind: str, end: str, reason: str | None
) -> None:
    status = "failed" if reason else "succeed"

    @with_dtm
    async def run(dtm: Dtm) -> None:
        dtm.responses["do1"] = (409 if end == "refusal" else 200,)
        if kind != "saga":
            await dtm.call("prepare", kind, 1, **CHECK)
        if kind == "tcc":
            await dtm.register(1)
        if end != "timeout":
            await dtm.call("abort" if end == "abort" else "submit", kind, 1)
        assert (await dtm.after(40)).endswith(status)
        await dtm.operate("forget")
        dtm.restart()

        found = await dtm.query()
        left = {"gid": "g", "trans_type": kind, "status": status, "shrunk": True}
        assert left.items() <= found["transaction"].items()
        assert (found["transaction"].get("rollback_reason"), found["branches"]) == (reason, [])
        for wait in (False, True):
            assert await dtm.call("submit", kind, 2, wait_result=wait) == (409 if reason else 200)
            if kind != "saga":
                assert await dtm.call("abort", kind, wait_result=wait) == (200 if reason else 409)
        if kind != "saga":
            assert await dtm.call("prepare", kind, 1, **CHECK) == 409
        assert await dtm.register(2) == (409 if kind == "tcc" else 400)
        assert await dtm.after(60) == status
        assert await dtm.after(3_600) == "unknown"

    run()


@in_skipped_time
async def test_a_forgotten_commit_outlasts_the_retention() -> None:
    dtm = Dtm()
    dtm.responses["do1"] = (500,)
    await dtm.call("submit", "msg", 1)
    assert await dtm.after() == "do1 submitted"
    await dtm.operate("forget")
    assert await dtm.after(DAY) == "succeed"
    async with asyncio.timeout(1):
        assert await dtm.call("submit", "msg", 1, wait_result=True) == 200
    assert await dtm.after(60) == "succeed"
