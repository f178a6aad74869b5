"""The HTTP layer: formats, headers, size limits, connections and cross-site requests."""

import asyncio
import socket

import msgspec
import pytest

from tests.server.handling.bad_input_helpers import assert_problem
from tests.server.harness import TIMEOUT, Connection, in_loop, served, until

MSGPACK = {"Content-Type": "application/msgpack"}


@in_loop
async def test_msgpack_is_read_and_written() -> None:
    async with served() as server:
        body = msgspec.msgpack.encode({"ttl": 10})
        reply = await server.request("POST", "/v1/sessions", body, MSGPACK)
        assert reply.headers["content-type"] == "application/msgpack"
        assert reply.msgpack() == {"id": 1, "ttl": 10.0, "expires_in": 10.0}

        for accept, kind in (
            ("application/msgpack", "application/msgpack"),
            ("application/vnd.msgpack", "application/msgpack"),
            ("text/html, application/msgpack;q=0.9", "application/msgpack"),
            ("application/json", "application/json"),
            ("text/html", "application/json"),
            ("*/*", "application/json"),
        ):
            reply = await server.get("/v1/sessions/1", {"Accept": accept})
            assert reply.headers["content-type"] == kind, accept

        headers = {**MSGPACK, "Accept": "application/json"}
        reply = await server.request("POST", "/v1/sessions", body, headers)
        assert reply.json()["id"] == 2

        wrong = await server.request("POST", "/v1/sessions", b"\x80", MSGPACK)
        assert_problem(wrong, 400, "malformed")


@in_loop
async def test_unsupported_media_types() -> None:
    async with served() as server:
        for media in ("text/plain", "application/x-www-form-urlencoded", "application/xml", "json"):
            reply = await server.request(
                "POST", "/v1/sessions", b'{"ttl":10}', {"Content-Type": media}
            )
            problem = assert_problem(reply, 415, "unsupported-media")
            assert "application/json" in problem["allowed"]
            assert "curl --json" in problem["detail"], "what `curl -d` sends is a form"
        reply = await server.request(
            "POST",
            "/v1/sessions",
            b'{"ttl":10}',
            {"Content-Type": "application/json", "Content-Encoding": "gzip"},
        )
        assert_problem(reply, 415, "unsupported-media")
        assert server.node.applied == 0
        for media in ("application/json; charset=utf-8", "Application/JSON"):
            headers = {"Content-Type": media}
            reply = await server.request("POST", "/v1/sessions", b'{"ttl":10}', headers)
            assert reply.status == 200


@in_loop
async def test_a_body_without_a_type_is_json() -> None:
    async with served() as server:
        assert (await server.request("POST", "/v1/sessions", b'{"ttl":10}')).status == 200


@in_loop
async def test_the_largest_body_and_one_byte_more() -> None:
    async with served() as server:
        keys = b'{"keys":["k"]' + b" " * ((1 << 20) - 14) + b"}"
        assert len(keys) == 1 << 20
        await server.put("/v1/rings/r")
        assert (await server.request("POST", "/v1/rings/r/lookup", keys)).status == 200
        reply = await server.request("POST", "/v1/rings/r/lookup", keys + b" ")
        problem = assert_problem(reply, 413, "body-too-large")
        assert problem["limit"] == 1 << 20
        assert (await server.get("/livez")).status == 200


@in_loop
async def test_a_huge_content_length_is_rejected_before_the_body() -> None:
    async with served() as server:
        connection = await server.connect()
        connection.send("POST", "/v1/sessions", None, {"Content-Length": str(1 << 40)})
        reply = await connection.read_response()
        assert_problem(reply, 413, "body-too-large")
        assert reply.headers["connection"] == "close"
        connection.close()


@in_loop
async def test_chunked_bodies_are_bounded_too() -> None:
    async with served() as server:
        connection = await server.connect()
        connection.send("POST", "/v1/sessions", None, {"Transfer-Encoding": "chunked"})
        connection.writer.write(b'5\r\n{"ttl\r\n5\r\n":10}\r\n0\r\n\r\n')
        assert (await connection.read_response()).json()["id"] == 1
        connection.send("POST", "/v1/sessions", None, {"Transfer-Encoding": "chunked"})
        chunk = b"10000\r\n" + b" " * 0x10000 + b"\r\n"
        connection.writer.write(chunk * 17)
        assert_problem(await connection.read_response(), 413, "body-too-large")
        connection.close()

        connection = await server.connect()
        connection.send("POST", "/v1/sessions", None, {"Transfer-Encoding": "chunked"})
        connection.writer.write(b"zz\r\n")
        assert_problem(await connection.read_response(), 400, "malformed")
        connection.close()


@in_loop
async def test_a_missing_body_times_out(monkeypatch) -> None:
    monkeypatch.setattr("raftcoord.server.handling.request.BODY_TIMEOUT", 0.05)
    async with served() as server:
        connection = await server.connect()
        connection.send("POST", "/v1/sessions", None, {"Content-Length": "10"})
        connection.writer.write(b'{"ttl')
        problem = assert_problem(await connection.read_response(), 400, "malformed")
        assert problem["field"] == "body"
        connection.close()


@in_loop
async def test_expect_100_continue() -> None:
    async with served() as server:
        connection = await server.connect()
        headers = {"Content-Length": "10", "Expect": "100-continue"}
        connection.send("POST", "/v1/sessions", None, headers)
        assert (await connection.read_response()).status == 100
        connection.writer.write(b'{"ttl":10}')
        assert (await connection.read_response()).json()["id"] == 1
        connection.close()


@in_loop
async def test_a_connection_serves_many_requests_in_order() -> None:
    async with served() as server:
        connection = await server.connect()
        for number in range(1, 4):
            connection.send("POST", "/v1/sessions", {"ttl": 10 + number})
        connection.send("GET", "/nope")
        connection.send("HEAD", "/v1/sessions/1")
        connection.send("GET", "/v1/sessions/3")
        for number in range(1, 4):
            opened, ttl = (await connection.read_response()).json(), 10.0 + number
            assert opened == {"id": number, "ttl": ttl, "expires_in": ttl}
        assert (await connection.read_response()).status == 404
        head = await connection.read_response("HEAD")
        assert (head.status, head.body) == (200, b"")
        assert int(head.headers["content-length"]) > 20
        assert (await connection.read_response()).json()["id"] == 3
        connection.close()


@in_loop
async def test_connections_close_when_asked_and_for_http_1_0() -> None:
    async with served() as server:
        connection = await server.connect()
        reply = await connection.request("GET", "/livez", None, {"Connection": "close"})
        assert reply.headers["connection"] == "close"
        assert await connection.reader.read() == b""
        connection.close()

        connection = await server.connect()
        connection.writer.write(b"GET /livez HTTP/1.0\r\n\r\n")
        reply = await connection.read_response()
        assert (reply.status, reply.headers["connection"]) == (200, "close")
        assert await connection.reader.read() == b""
        connection.close()

        connection = await server.connect()
        connection.writer.write(b"GET /livez HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
        assert (await connection.read_response()).headers["connection"] == "keep-alive"
        assert (await connection.request("GET", "/livez")).status == 200
        connection.close()


@pytest.mark.parametrize(
    "noise",
    [
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(200),
        b"\x80\x04\x95\x10\x00\x00\x00\x00\x00\x00\x00.\r\n\r\n",
        b"GET\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET / HTTP/1.1\r\nno colon here\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\nX: " + b"y" * 20_000 + b"\r\n\r\n",
        b"GET /" + b"z" * 20_000 + b" HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n",
        b"POST /v1/sessions HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: -5\r\n\r\n",
        b"POST /v1/sessions HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nx",
    ],
)
@in_loop
async def test_invalid_http_gets_a_problem_and_a_disconnect(noise: bytes) -> None:
    async with served() as server:
        connection = await server.connect()
        connection.writer.write(noise)
        reply = await connection.read_response()
        problem = assert_problem(reply, reply.status, "malformed")
        assert 400 <= problem["status"] < 500
        async with asyncio.timeout(TIMEOUT):
            assert await connection.reader.read() == b""
        connection.close()
        assert (await server.get("/livez")).status == 200


@pytest.mark.parametrize("target", ["/v1/sessions", "/lock?key=k&expire=1&value=v"])
@in_loop
async def test_pages_of_other_sites_are_refused(target: str) -> None:
    async with served() as server:
        for headers in (
            {"Origin": "http://evil.example"},
            {"Origin": "null"},
            {"Origin": "http://127.0.0.1:9999"},
            {"Sec-Fetch-Site": "cross-site"},
            {"Sec-Fetch-Site": "same-site"},
            {"Host": "evil.example"},
            {"Host": "evil.example:8080"},
            {"Host": "localhost.evil.example"},
            {"Host": ""},
            {"Host": "127.0.0.1.evil.example"},
        ):
            reply = await server.get(target, headers)
            assert_problem(reply, 403, "forbidden")
            simple = target.startswith(("/lock", "/transaction"))
            assert reply.headers.get("cache-control") == ("no-store" if simple else None)
        assert server.node.applied == 0


@pytest.mark.parametrize("path", ["/lock", "/%6Cock"])
@in_loop
async def test_a_cross_site_image_cannot_acquire_a_lock(path: str) -> None:
    """Over plain HTTP to another machine, a browser sends only Referer."""
    async with served() as server:
        target = f"{path}?key=k&expire=1&value=v"
        for page in (
            "http://evil.example/",
            "http://127.0.0.1.evil.example/",
            "http://127.0.0.1:9/",
        ):
            reply = await server.get(target, {"Referer": page, "Accept": "image/*"})
            assert_problem(reply, 403, "forbidden")
        assert server.node.applied == 0
        assert (await server.get(target, {"Referer": "http://127.0.0.1/x"})).status == 200


CHROME = "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0"
FIREFOX = "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0"
POWERSHELL = "Mozilla/5.0 (Linux; Ubuntu 24.04; en-US) PowerShell/7.4.6"


@pytest.mark.parametrize("host", ["0.0.0.0", "[::ffff:7f00:1]", "10.0.0.1", "node-1.example"])
@in_loop
async def test_a_foreign_page_cannot_acquire_a_lock(host: str) -> None:
    """Over plain HTTP, a page can make a browser send neither Sec-Fetch-Site nor Referer."""
    async with served() as server:

        async def status(target: str, agent: str, **more: str) -> int:
            headers = {"Host": f"{host}:9000", "User-Agent": agent, **more}
            return (await server.get(target, headers)).status

        target = "/lock?expire=9&value=v&key="
        assert [await status(f"{target}a", agent) for agent in (CHROME, FIREFOX)] == [403, 403]
        assert server.node.applied == 0
        assert await status("/v1/locks", CHROME) == 200
        assert await status(f"{target}b", "curl/8.5.0") == 200
        assert await status(f"{target}c", POWERSHELL) == 200
        assert await status(f"{target}d", CHROME, Referer=f"http://{host}:9000/docs") == 200
        assert await status(f"{target}e", CHROME, **{"Sec-Fetch-Site": "none"}) == 200
        prepare = {"key": "a", "expire": 9, "value": "v"}  # a browser would add Origin
        imitating = await server.request("POST", "/transaction", prepare, {"User-Agent": CHROME})
        assert imitating.status == 200


@in_loop
async def test_names_and_pages_of_this_node_are_not_refused() -> None:
    async with served() as server:
        for headers in (
            {"Host": "localhost"},
            {"Host": "LOCALHOST:8080"},
            {"Host": "[::1]:8080"},
            {"Host": "node-1.example:80"},
            {"Host": "Node-1.example."},
            {"Host": f"127.0.0.1:{server.port}", "Origin": f"http://127.0.0.1:{server.port}"},
            {"Sec-Fetch-Site": "same-origin"},
            {"Sec-Fetch-Site": "none"},
        ):
            assert (await server.get("/v1/sessions", headers)).status == 200, headers


@pytest.mark.parametrize("host", ["127.0.0.1", "::"])
@in_loop
async def test_a_host_that_is_an_ip_address_is_accepted(host: str) -> None:
    """Probes, published ports and load balancers send addresses that a node cannot know."""
    if host == "::" and not socket.has_dualstack_ipv6():
        pytest.skip("there is no IPv6 here")
    async with served(host=host) as server:
        for address in (
            "10.1.2.3:8080",
            "[2001:DB8::1]",
            "[::ffff:10.1.2.3]:80",
            "[fe80::1%25eth0]",
        ):
            assert (await server.get("/readyz", {"Host": address})).status == 200, address


@in_loop
async def test_a_bug_becomes_a_500_with_an_incident_id(monkeypatch, caplog) -> None:
    async with served() as server:

        def bug(*_: object) -> None:
            raise RuntimeError("secret detail")

        monkeypatch.setattr(server.machine.locks, "get", bug)
        reply = await server.get("/v1/locks/a")
        problem = assert_problem(reply, 500, "internal-error")
        assert problem["incident"] == "i1"
        assert "secret" not in reply.body.decode()
        assert "i1" in caplog.text
        assert "secret detail" in caplog.text
        assert (await server.get("/livez")).status == 200


@in_loop
async def test_the_number_of_connections_is_bounded(monkeypatch) -> None:
    async with served(connections=3) as server:
        admission = server.http_server.admission
        kept: list[Connection] = [await server.connect() for _ in range(3)]
        for connection in kept:
            assert (await connection.request("GET", "/livez")).status == 200
        for path, status in (("/livez", 200), ("/v1/locks", 503), ("/v1/watch", 503), ("/x", 503)):
            spare = await server.connect()
            assert (await spare.request("GET", path)).status == status
            assert await spare.reader.read() == b""
            spare.close()
        assert (await server.acquire("a", "w")).json()["reason"] == "connections"
        waiting = await server.connect()
        await until(lambda: len(server.http_server.connections) == 4)
        kept.pop().close()
        await until(lambda: server.open_connections == 2)
        for _ in range(2):  # it has become a regular connection
            assert (await waiting.request("GET", "/v1/locks")).status == 200
        waiting.close()
        await until(lambda: server.open_connections == 2)
        assert admission.problems(), "a client was rejected just now"
        monkeypatch.setattr("raftcoord.server.connections.admission.REPORT_FOR", 0)
        assert admission.problems() == []
        for connection in kept:
            connection.close()


@in_loop
async def test_only_the_two_probes_accept_any_host() -> None:
    async with served() as server:
        for path in ("/livez", "/readyz", "/readyz?reached=false"):
            assert (await server.get(path, {"Host": "pool"})).status == 200
            assert (await server.get(path, {"Host": "pool", "Origin": "http://a"})).status == 403
        for path in ("/v1/status", "/metrics", "/health", "/livez/x", "/v1/keys/livez", "/"):
            assert (await server.get(path, {"Host": "pool"})).status == 403
