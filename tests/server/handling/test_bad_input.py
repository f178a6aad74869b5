"""Invalid input is rejected with a problem that names the field and its allowed values."""

from typing import Any

import msgspec
import pytest

from tests.server.handling.bad_input_helpers import CASES, assert_problem
from tests.server.harness import in_loop, served


@pytest.mark.parametrize(
    ("line", "body", "field"), CASES, ids=[f"{case[0][:40]}-{case[2]}" for case in CASES]
)
@in_loop
async def test_bad_input_is_refused_by_field(line: str, body: Any, field: str) -> None:
    method, target = line.split(" ", 1)
    async with served() as server:
        reply = await server.request(method, target, body)
        problem = assert_problem(reply, 400, "malformed")
        assert problem["field"] == field
        assert problem["allowed"]
        assert server.node.applied == 0
        assert (await server.get("/livez")).status == 200


@in_loop
async def test_errors_truncate_long_input() -> None:
    async with served() as server:
        name = "x" * 500_000
        for reply in (
            await server.post("/v1/sessions", {name: 1}),
            await server.post("/v1/transactions/1/votes", {"votes": {name: 1}}),
            await server.post("/v1/transactions/1/votes", {"votes": {"a": name}}),
            await server.get(f"/v1/{name[:6000]}"),
            await server.get(f"/v1/locks?{name[:6000]}=1"),
            await server.get(f"/v1/locks?limit={name[:6000]}"),
            await server.get("/livez", {"Origin": name[:6000]}),
        ):
            assert 400 <= reply.status < 500
            assert len(reply.body) < 2_000


@in_loop
async def test_errors_include_the_limit() -> None:
    async with served() as server:
        for fields, limit in (
            ({"ttl": 86_401}, 86_400),
            ({"ttl": 0}, 0.001),
            ({"wait": 3_601}, 3_600),
            ({"delay": 3_601}, 3_600),
            ({"hold_at_least": 3_601}, 3_600),
            ({"max_hold": 86_401}, 86_400),
            ({"limit": 100_001}, 100_000),
            ({"permits": 6, "limit": 5}, 5),
            ({"meta": {"a": "x" * 5_000}}, 4_096),
        ):
            problem = (await server.acquire("a", "w", **fields)).json()
            assert (problem["field"], problem["limit"]) == (next(iter(fields)), limit)


@pytest.mark.parametrize(
    "body",
    [
        {"owner": "w", "ttl": float("nan")},
        {"owner": "w", "ttl": float("inf")},
        {"owner": "w", "ttl": float("-inf")},
        {"owner": "w", "ttl": 1, "meta": {"a": float("nan")}},
        {"owner": "w", "ttl": 1, "meta": {"a": b"bytes"}},
        {"owner": "w", "ttl": 1, "meta": {"a": {1: 2}}},
        {"owner": "w", "ttl": 1, "meta": {"a": msgspec.msgpack.Ext(1, b"x")}},
        {"owner": b"w", "ttl": 1},
    ],
)
@in_loop
async def test_msgpack_is_limited_to_json_values(body: Any) -> None:
    async with served() as server:
        reply = await server.request(
            "POST",
            "/v1/locks/a/acquire",
            msgspec.msgpack.encode(body),
            {"Content-Type": "application/msgpack"},
        )
        assert_problem(reply, 400, "malformed")
        assert server.node.applied == 0


@pytest.mark.parametrize("meta", [{1: 2}, {"a": 1, 2: {}}])
@in_loop
async def test_a_non_string_key_error_names_the_field(meta: Any) -> None:
    async with served() as server:
        body = msgspec.msgpack.encode({"owner": "w", "ttl": 1, "meta": meta})
        headers = {"Content-Type": "application/msgpack"}
        reply = await server.request("POST", "/v1/locks/a/acquire", body, headers)
        problem = assert_problem(reply, 400, "malformed")
        assert (problem["field"], problem["allowed"]) == (
            "meta",
            "a JSON object of at most 4096 bytes",
        )


@pytest.mark.parametrize(
    ("target", "body", "detail"),
    [
        ("POST /v1/locks/a/acquire", {"owner": "w", "ttl": 86400.001}, "ttl is 86400.001;"),
        ("POST /v1/locks/a/acquire", {"owner": "w", "ttl": 86401}, "ttl is 86401;"),
        ("POST /v1/locks/a/acquire", {"owner": "w", "ttl": -0.5}, "ttl is -0.5;"),
        ("PUT /v1/rings/r/members/m", {"weight": 100.0000001}, "weight is 100.0000001;"),
        ("PUT /v1/rings/r", {"virtual_nodes": 10**400}, f"virtual_nodes is 1{'0' * 39};"),
        ("PUT /v1/rings/r", {"virtual_nodes": -(10**400)}, f"virtual_nodes is -1{'0' * 38};"),
        ("POST /transaction", {"key": "k", "value": "v", "expire": 10**400}, "expire is 1000"),
        ("POST /transaction", {"key": "k", "value": "v", "expire": "-1"}, "expire is '-1';"),
        ("GET /lock?key=k&value=v&expire=-1", None, "expire is '-1';"),
        ("GET /lock?key=k&value=v&expire=abc", None, "expire is 'abc';"),
        ("GET /lock?key=k&value=v&expire=86400.001", None, "expire is 86400.001;"),
        ("GET /v1/transactions/1?wait=1_0", None, "wait is '1_0';"),
    ],
)
@in_loop
async def test_errors_quote_the_invalid_value(target: str, body: Any, detail: str) -> None:
    async with served() as server:
        reply = await server.request(*target.split(" "), body)
        assert assert_problem(reply, 400, "malformed")["detail"].startswith(detail)


@pytest.mark.parametrize("data", [b"\xc1", b"\x81", b"\xdf\xff\xff\xff\xff", b"\x91" * 100_000])
@in_loop
async def test_malformed_msgpack_is_refused(data: bytes) -> None:
    async with served() as server:
        headers = {"Content-Type": "application/vnd.msgpack"}
        reply = await server.request("POST", "/v1/sessions", data, headers)
        assert assert_problem(reply, 400, "malformed")["field"] == "body"


@pytest.mark.parametrize(
    ("line", "status", "slug"),
    [
        ("GET //", 404, "not-found"),
        ("GET /v1", 404, "not-found"),
        ("GET /v1/locks/a/b", 404, "not-found"),
        ("GET /v1/status/", 404, "not-found"),
        ("GET /v2/status", 404, "not-found"),
        ("POST /v1/locks/a/steal", 404, "not-found"),
        ("GET /v1/sessions/first", 404, "unknown-session"),
        ("GET /v1/sessions/99999999999999999999", 404, "unknown-session"),
        ("GET /v1/sessions/%C2%B2", 404, "unknown-session"),
        ("DELETE /v1/rings/r", 404, "unknown-ring"),
        ("GET /v1/rings/r/lookup?key=k", 404, "unknown-ring"),
        ("GET /v1/transactions/1", 404, "unknown-transaction"),
        ("PUT /v1/locks/a", 405, "method-not-allowed"),
        ("PATCH /v1/sessions", 405, "method-not-allowed"),
        ("OPTIONS /v1/sessions", 405, "method-not-allowed"),
        ("GET /v1/locks/a/acquire", 405, "method-not-allowed"),
        ("POST /lock", 405, "method-not-allowed"),
        ("HEAD /lock?key=k&expire=1&value=v", 405, "method-not-allowed"),
        ("GET /transaction", 405, "method-not-allowed"),
    ],
)
@in_loop
async def test_unknown_routes_methods_and_resources(line: str, status: int, slug: str) -> None:
    method, target = line.split(" ", 1)
    async with served() as server:
        reply = await server.request(method, target)
        if method != "HEAD":
            assert_problem(reply, status, slug)
        assert reply.status == status
        if status == 405:
            assert method not in reply.headers["allow"]
            assert reply.headers["allow"]
            simple = target.startswith(("/lock", "/transaction"))
            assert reply.headers.get("cache-control") == ("no-store" if simple else None)


@in_loop
async def test_type_errors_use_json_terms() -> None:
    async with served() as server:
        for ttl, got in (("10s", "a string"), ([10], "an array"), (True, "true or false")):
            reply = await server.post("/v1/sessions", {"ttl": ttl})
            detail = assert_problem(reply, 400, "malformed")["detail"]
            assert detail.startswith(f"ttl: expected a number, got {got}; allowed: seconds")


@in_loop
async def test_an_unsupported_precondition_is_rejected() -> None:
    async with served() as server:
        reply = await server.request("POST", "/v1/sessions", {"ttl": 10}, {"If-Match": '"1"'})
        assert assert_problem(reply, 400, "malformed")["field"] == "If-Match"
        assert server.node.applied == 0
