"""Entity tags, conditional requests and content negotiation (RFC 9110)."""

from typing import Any

import pytest

from tests.server.handling.bad_input_helpers import assert_problem
from tests.server.harness import Harness, Reply, in_loop, served

PACKED = {"Accept": "application/msgpack"}
RING = "/v1/rings/r"
MEMBER = "/v1/rings/r/members/a"


async def put(server: Harness, target: str, body: Any = None, **headers: str) -> Reply:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return await server.request("PUT", target, body, named)


async def delete(server: Harness, target: str, **headers: str) -> Reply:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return await server.request("DELETE", target, None, named)


@in_loop
async def test_json_and_msgpack_have_different_tags() -> None:
    async with served() as server:
        await server.put(RING)
        plain, packed = await server.get(RING), await server.get(RING, PACKED)
        assert (plain.headers["etag"], packed.headers["etag"]) == ('"1"', '"1+msgpack"')
        for tag, wanted, status in (
            ('"1"', {}, 304),
            ('"1"', PACKED, 200),
            ('"1+msgpack"', {}, 200),
            ('"1+msgpack"', PACKED, 304),
        ):
            reply = await server.get(RING, {"If-None-Match": tag, **wanted})
            assert reply.status == status, (tag, wanted)
        # Either tag works as the precondition of a write.
        assert (await put(server, MEMBER, If_Match='"1+msgpack"')).status == 200


@pytest.mark.parametrize("method", ["GET", "HEAD"])
@in_loop
async def test_a_known_version_is_not_sent_again(method: str) -> None:
    async with served() as server:
        await server.put(RING)
        first = await server.request(method, RING)
        for known in ('"1"', 'W/"1"', '"7", "1"', '"a,b",,"1"', "*"):
            reply = await server.request(method, RING, None, {"If-None-Match": known})
            assert (reply.status, reply.body) == (304, b""), known
            # A 304 has the headers of a 200, except those that describe the body.
            assert {*first.headers} - {*reply.headers} == {"content-type", "content-length"}
            assert (reply.headers["etag"], reply.headers["vary"]) == ('"1"', "Accept")
        for other in ('"2"', '"11"', '"1', "1,"):
            reply = await server.request(method, RING, None, {"If-None-Match": other})
            assert reply.status == 200, other


@in_loop
async def test_if_match_guards_a_read() -> None:
    async with served() as server:
        await server.put(RING)
        for known in ('"1"', '"7", "1"', "*"):
            assert (await server.get(RING, {"If-Match": known})).status == 200
        for other in ('"2"', 'W/"1"', '"1+msgpack"', "x"):
            reply = await server.get(RING, {"If-Match": other})
            assert_problem(reply, 412, "precondition-failed")


@in_loop
async def test_caches_keep_formats_apart() -> None:
    async with served() as server:
        await server.put(RING)
        for target in (RING, "/v1/rings", "/v1/status", "/", "/openapi.json"):
            for headers in ({}, PACKED):
                assert (await server.get(target, headers)).headers["vary"] == "Accept", target
            given = await server.get(target, {"Content-Type": "application/msgpack"})
            assert given.headers["vary"] == "Accept, Content-Type"
        assert "vary" not in (await server.get("/metrics")).headers
        assert "vary" not in (await server.put(RING)).headers


@in_loop
async def test_create_only_never_overwrites() -> None:
    async with served() as server:
        rules = {"rules": [{"verb": "read", "kind": "*"}]}
        await server.put("/v1/roles/other", rules)
        for target, body, changed in (
            (RING, {"replicas": 2}, {"replicas": 3}),
            (MEMBER, {"weight": 2}, {"weight": 3}),
            ("/v1/roles/x", rules, {"rules": []}),
            ("/v1/identities/x", {"roles": ["x"]}, {"roles": ["other"]}),
        ):
            absent = await put(server, target, body, If_Match="*")
            assert absent.status == 404, target
            assert (await put(server, target, body, If_None_Match="*")).status == 200, target
            for second in (body, changed):
                reply = await put(server, target, second, If_None_Match="*")
                assert_problem(reply, 412, "precondition-failed")
            assert (await put(server, target, body, If_Match="*")).status == 200
        ring = (await server.get(RING)).json()
        assert (ring["replicas"], ring["members"][0]["weight"]) == (2, 2)
        assert (await server.get("/v1/roles")).json()["roles"][1] == {"name": "x", **rules}
        assert (await server.get("/v1/identities")).json()["identities"][0]["roles"] == ["x"]


@in_loop
async def test_conditional_writes_can_be_retried_with_a_key() -> None:
    async with served() as server:
        for _ in range(2):
            reply = await put(server, RING, If_None_Match="*", Idempotency_Key="1")
            assert (reply.status, reply.json()["version"]) == (200, 1)
        await server.put(MEMBER)
        for _ in range(2):  # the latest version is tried first
            reply = await put(
                server, MEMBER, {"weight": 2}, If_Match='"2", "9"', Idempotency_Key="2"
            )
            assert (reply.status, reply.json()["version"]) == (200, 3)
        for _ in range(2):
            reply = await put(
                server, MEMBER, {"weight": 3}, If_None_Match='"4"', Idempotency_Key="3"
            )
            assert (reply.status, reply.json()["version"]) == (200, 4)
        for _ in range(2):
            reply = await delete(server, RING, If_None_Match='"1"', Idempotency_Key="4")
            assert (reply.status, reply.json()["version"]) == (200, 4)


@pytest.mark.parametrize(
    ("condition", "status", "slug"),
    [
        ('"2"', 200, ""),
        ("2", 200, ""),
        ("*", 200, ""),
        ('"1", "2"', 200, ""),
        ('"x", "2+msgpack"', 200, ""),
        ('"1", "3"', 409, "version-conflict"),
        ('W/"2"', 409, "version-conflict"),
        ('"x"', 409, "version-conflict"),
        ("-1", 400, "malformed"),
        ("one", 400, "malformed"),
        ("9" * 30, 400, "malformed"),
        (", ".join(f'"{number}"' for number in range(20)), 400, "malformed"),
    ],
)
@in_loop
async def test_if_match_values_of_a_write(condition: str, status: int, slug: str) -> None:
    """The ring is at version 2."""
    for send in (put, delete):
        for target in (RING, MEMBER):
            async with served() as server:
                await server.put(RING)
                await server.put(MEMBER)
                reply = await send(server, target, If_Match=condition)
                if status == 200:
                    assert reply.status == 200, (send, target)
                else:
                    assert_problem(reply, status, slug)
                    assert (await server.get(RING)).json()["version"] == 2


@in_loop
async def test_a_deletion_can_exclude_versions() -> None:
    async with served() as server:
        await server.put(RING)
        await server.put(MEMBER)
        for target in (MEMBER, RING):
            for condition in ('"2"', 'W/"1", W/"2"', "*"):
                reply = await delete(server, target, If_None_Match=condition)
                assert_problem(reply, 412, "precondition-failed")
        assert (await delete(server, MEMBER, If_None_Match='"1"')).status == 200
        assert (await delete(server, MEMBER, If_Match="*")).status == 404
        assert (await delete(server, RING, If_None_Match='"2"')).status == 200
        assert (await delete(server, RING, If_None_Match="*")).status == 404


@pytest.mark.parametrize("header", ["If-Match", "If-None-Match"])
@in_loop
async def test_a_condition_that_a_route_does_not_check_is_rejected(header: str) -> None:
    async with served() as server:
        await server.acquire("a", "w")
        for line in ("POST /v1/sessions", "DELETE /v1/locks/a", "DELETE /v1/elections/a"):
            reply = await server.request(*line.split(), {"ttl": 10}, {header: "*"})
            assert assert_problem(reply, 400, "malformed")["field"] == header
        assert server.node.applied == 1


FORMATS = [
    ("application/msgpack", True),
    ("APPLICATION/MSGPACK", True),
    ("application/x-msgpack", True),
    ("application/msgpack; charset=binary", True),
    ("application/msgpack;q=0", False),
    ("application/msgpack;q=0.5, application/json", False),
    ("application/msgpack;q=0.5, application/json;q=0.4", True),
    ("application/msgpack ; Q=0.5 , application/json ; q=0.9", False),
    ("application/msgpack;q=0.5, */*;q=0.8", False),
    ("application/json;q=0, */*", True),
    ("application/json;q=0.1, application/*;q=0.2", True),
    ("text/html, application/xhtml+xml, application/xml;q=0.9, */*;q=0.8", False),
    ("text/html", False),
    ("application/msgpack;q=high", True),
    ("", False),
    (",", False),
]


@pytest.mark.parametrize(("accept", "packed"), FORMATS)
@in_loop
async def test_the_format_that_a_client_prefers(accept: str, packed: bool) -> None:
    async with served() as server:
        kind = "application/msgpack" if packed else "application/json"
        assert (await server.get("/v1/status", {"Accept": accept})).headers["content-type"] == kind
        for name in ("a", "b"):
            body = {"owner": "w", "ttl": 30}
            target = f"/v1/locks/{name}/acquire"
            reply = await server.request("POST", target, body, {"Accept": accept})
            assert reply.headers["content-type"] == kind
        page = await server.get("/", {"Accept": accept})
        wants_page = accept.startswith("text/html")
        assert page.headers["content-type"].startswith("text/html") == wants_page


@in_loop
async def test_several_lines_are_one_list() -> None:
    async with served() as server:
        await server.put(RING)
        connection = await server.connect()
        for line, known in (("Accept: application/msgpack", '"1+msgpack"'), ("X: 1", '"1"')):
            lines = f'Accept: text/html\r\n{line}\r\nIf-None-Match: "9"\r\nIf-None-Match: {known}'
            connection.writer.write(f"GET {RING} HTTP/1.1\r\nHost: [::1]\r\n".encode())
            connection.writer.write(f"{lines}\r\n\r\n".encode())
            assert (await connection.read_response()).status == 304
        connection.close()


@in_loop
async def test_a_body_may_begin_with_a_byte_order_mark() -> None:
    async with served() as server:
        data = b'\xef\xbb\xbf{"ttl": 10}'
        assert (await server.request("POST", "/v1/sessions", data)).json()["ttl"] == 10
