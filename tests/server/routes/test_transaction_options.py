"""Options, sizes and attempts of transactions in the HTTP API."""

from typing import Any

import msgspec
import pytest

from raftcoord.commands import TransactionBounds
from tests.server.harness import in_loop
from tests.server.saga_callbacks.helpers import FIRST, SAGA, begin, upgraded, vote

URLS = {"callbacks": {"a": "http://r/"}}
SECRET = "s3cret"
PARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"


@in_loop
async def test_reads_show_all_options_except_headers() -> None:
    options = {
        "retry_interval": 0.5,
        "max_retry_interval": 60,
        "vote_attempts": 3,
        "request_timeout": 30,
        "abort_on": [402, 422],
        "undo": "in_order",
    }
    async with upgraded() as server:
        await begin(server, **URLS, **options, headers={"x-key": f" {SECRET}\n"})
        assert server.machine.transactions.options(1).headers == {"X-Key": SECRET}
        assert (await server.get(FIRST)).json()["options"] == options
        for target in (FIRST, "/v1/transactions"):
            assert SECRET.encode() not in (await server.get(target)).body


@in_loop
async def test_invalid_options_are_named_without_quoting_a_header() -> None:
    cases: list[tuple[dict[str, Any], str]] = [
        ({"headers": {"host": SECRET}}, "cannot set 'host'"),
        ({"headers": {"CONTENT-LENGTH": "1"}}, "cannot set"),
        ({"headers": {"Raftcoord-Signature": SECRET}}, "cannot set"),
        ({"headers": {f"Authorization: {SECRET}": ""}}, "invalid name after 'Authorization'"),
        ({"headers": {"": SECRET}}, "invalid name"),
        ({"headers": {"A": f"{SECRET}\r\nB: c"}}, "not printable ASCII"),
        ({"headers": {"A": f"{SECRET}ä"}}, "not printable ASCII"),
        ({"headers": {"a": SECRET, "A": SECRET}}, "twice"),
        ({"headers": {"A": [SECRET]}}, "expected a string"),
        ({"headers": {"A": SECRET * 2_000}}, "at most 8192"),
        ({"headers": {f"H{number}": "" for number in range(65)}}, "at most 64"),
        ({"abort_on": [201]}, "contains 201"),
        ({"retry_interval": 0}, "0.01 to 86400"),
        ({"retry_interval": 9, "max_retry_interval": 8}, "at least retry_interval"),
        ({"vote_attempts": 0}, "1 to 1000000"),
        ({"undo": "reverse"}, "overtake, in_order"),
        ({"undo": "in_order", "ask": "at_once"}, "only to a saga;"),
        ({"abort_on": [402], "ask": None}, "only to a saga or TCC"),
        ({"vote_attempts": 1, "ask": None}, "only to a saga or TCC"),
        ({"headers": {"A": SECRET}, "callbacks": {}}, "with a URL"),
        ({"retry_interval": 1, "callbacks": {}, "ask": None}, "with a URL"),
    ]
    async with upgraded() as server:
        for fields, text in cases:
            reply = await begin(server, **URLS | fields)
            assert (reply.json()["type"], SECRET.encode() in reply.body) == ("malformed", False)
            assert text in reply.json()["detail"]


@pytest.mark.parametrize(
    ("fields", "headers", "trace"),
    [
        (URLS, {"tracestate": "a=1"}, {"traceparent": PARENT, "tracestate": "a=1"}),
        (URLS, {"tracestate": "a=" + "1" * 2_000}, {"traceparent": PARENT}),
        (URLS, {"traceparent": "1", "tracestate": "a=1"}, {}),
        (URLS | {"headers": {"traceparent": PARENT}}, {}, {}),
        ({}, {}, {}),
    ],
)
@in_loop
async def test_a_valid_trace_is_kept_for_callbacks(fields: Any, headers: Any, trace: Any) -> None:
    async with upgraded() as server:
        headers = {"traceparent": PARENT, **headers}
        assert (
            await server.request("POST", "/v1/transactions", SAGA | fields, headers)
        ).status == 200
        assert server.machine.transactions.options(1).trace == trace


@in_loop
async def test_meta_has_64_kib_however_it_is_escaped() -> None:
    async with upgraded() as server:
        meta = {"a": "\x01" * (TransactionBounds.TRANSACTION_META_BYTES - 6)}
        await begin(server, meta=meta)
        assert (await server.get(FIRST)).json()["meta"] == meta
        for larger in (meta["a"] + "x", [[]] * 200_000):
            assert (await begin(server, meta={"a": larger})).json()["limit"] == 65_536
        assert (await server.acquire("x", "w", meta={"a": "x" * 5_000})).json()["limit"] == 4_096


@pytest.mark.parametrize("encoding", ["json", "msgpack"])
@in_loop
async def test_a_result_above_16_kib_is_dropped_and_its_vote_counts(encoding: str) -> None:
    results = {"a": [0.1] * 4_095, "b": "x" * 16_383, "c": [[]] * 300_000}
    async with upgraded() as server:
        await begin(server, participants=[*results])
        assert (await vote(server, "a", result=10**400)).json()["field"] == "result"
        for name, result in results.items():
            body = {"participant": name, "vote": "commit", "result": result}
            data = getattr(msgspec, encoding).encode(body)
            headers = {"Content-Type": f"application/{encoding}", "Accept": "application/json"}
            await server.request("POST", f"{FIRST}/votes", data, headers)
        voted = {"vote": "commit", "acked": False}
        assert (await server.get(FIRST)).json()["participants"] == {
            "a": voted | {"result": results["a"]},
            **dict.fromkeys("bc", voted | {"result_dropped": True}),
        }


@in_loop
async def test_a_reported_failure_is_shown_with_its_age() -> None:
    async with upgraded() as server:
        await begin(server, timeout=86_400)
        await server.post(f"{FIRST}/failures", {"participant": "a", "error": "e" * 900_000})
        server.node.advance(3_600_000)
        (attempt,) = (await server.get(FIRST)).json()["participants"]["a"]["attempts"]
        assert 3_600 <= attempt.pop("ago") < 7_200
        assert (attempt.pop("failed"), attempt.pop("ongoing")) == (True, False)
        assert attempt == {"decision": None, "status": None, "text": "e" * 200}
