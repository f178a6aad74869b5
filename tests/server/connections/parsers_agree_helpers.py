"""Usual and unusual raw requests, and faults, with which to compare the two HTTP parsers."""

import json
from typing import Any

from tests.server.harness import Harness

LINES = [b"Host: 127.0.0.1", b"Content-Type: application/json"]
ACQUIRE_BODY = b'{"owner":"w","ttl":30}'


def post(
    what: str = "acquire",
    body: Any = ACQUIRE_BODY,
    *,
    target: str | None = None,
    lines: list[bytes] | None = None,
    length: bytes | None = None,
    version: bytes = b"HTTP/1.1",
    method: bytes = b"POST",
) -> bytes:
    """Build a request. `lines` replaces the usual headers, `length` the Content-Length line."""
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    path = (f"/v1/locks/a/{what}" if target is None else target).encode("latin-1")
    given_lines = LINES if lines is None else lines
    if length is None:
        length = b"Content-Length: %d" % len(data)
    head = [b"%b %b %b" % (method, path, version), *given_lines, *([length] if length else [])]
    return b"\r\n".join(head) + b"\r\n\r\n" + data


ACQUIRE = post()
RELEASE = post("release", {"owner": "w", "token": 2})
STATUS = b"GET /livez HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"
SESSION = post(target="/v1/sessions", body=b'{"ttl":10}')


def lose_outcome(server: Harness) -> None:
    """Lose the outcome of the next command, so that it is retried immediately."""
    server.node.faults.append("answer-lost")
    server.gateway.submissions._pause = 0.0


def get(name: str = "held", *lines: bytes) -> bytes:
    """Build a request that reads a lock."""
    head = [b"GET /v1/locks/%b HTTP/1.1" % name.encode(), b"Host: 127.0.0.1", *lines]
    return b"\r\n".join(head) + b"\r\n\r\n"


def lose_leader(server: Harness) -> None:
    server.node.has_leader = False


def find_leader(server: Harness) -> None:
    server.node.has_leader = True
    server.gateway.leader_changed()


UNUSUAL: dict[str, bytes] = {
    "lower case": post(lines=[b"host: 127.0.0.1", b"content-type: application/json"]),
    "upper case": post(lines=[b"HOST: 127.0.0.1", b"CONTENT-TYPE: application/json"]),
    "no space": post(lines=[b"Host:127.0.0.1"]),
    "much space": post(lines=[b"Host: \t 127.0.0.1 \t "]),
    "no host": post(lines=[]),
    "two hosts": post(lines=[b"Host: 127.0.0.1", b"Host: 127.0.0.1"]),
    "empty host": post(lines=[b"Host:"]),
    "strange host": post(lines=[b"Host: evil.example"]),
    "host with port": post(lines=[b"Host: LOCALHOST:8080"]),
    "host and user": post(lines=[b"Host: u@127.0.0.1"]),
    "our name": post(lines=[b"Host: node-1.example:1"]),
    "a page": post(lines=[*LINES, b"Origin: http://evil.example"]),
    "our page": post(lines=[*LINES, b"Origin: http://127.0.0.1"]),
    "cross-site": post(lines=[*LINES, b"Sec-Fetch-Site: cross-site"]),
    "same-site": post(lines=[*LINES, b"sec-fetch-site: same-origin"]),
    "folded": post(lines=[*LINES, b"User-Agent: a\r\n b"]),
    "folded length": post(length=b"Content-Length:\r\n 22"),
    "bare LF": post(lines=[*LINES, b"User-Agent: a\nOrigin: http://evil.example"]),
    "bare CR": post(lines=[*LINES, b"User-Agent: a\rOrigin: http://evil.example"]),
    "only LF": ACQUIRE.replace(b"\r\n", b"\n"),
    "NUL in a value": post(lines=[*LINES, b"User-Agent: a\0b"]),
    "NUL in a name": post(lines=[*LINES, b"User\0Agent: a"]),
    "NUL in the path": post(target="/v1/locks/a\0/acquire"),
    "control in a value": post(lines=[*LINES, b"User-Agent: a\x01b"]),
    "tab in a value": post(lines=[*LINES, b"User-Agent: a\tb"]),
    "bytes in a value": post(lines=[*LINES, b"User-Agent: \xc3\xa9\xff"]),
    "bytes in the path": post(target="/v1/locks/\xc3\xa9/acquire"),
    "space before the colon": post(lines=[*LINES, b"User-Agent : a"]),
    "no colon": post(lines=[*LINES, b"User-Agent"]),
    "no name": post(lines=[*LINES, b": a"]),
    "empty value": post(lines=[*LINES, b"User-Agent:"]),
    "empty accept": post(lines=[*LINES, b"Accept:"]),
    "leading space": post(lines=[b" Host: 127.0.0.1", *LINES]),
    "two agents": post(lines=[*LINES, b"User-Agent: a", b"User-Agent: b"]),
    "two types": post(lines=[*LINES, b"Content-Type: text/plain"]),
    "no type": post(lines=LINES[:1]),
    "text": post(lines=[LINES[0], b"Content-Type: text/plain"]),
    "a form": post(lines=[LINES[0], b"Content-Type: application/x-www-form-urlencoded"]),
    "charset": post(lines=[LINES[0], b"Content-Type: application/json; charset=utf-8"]),
    "upper-case type": post(lines=[LINES[0], b"Content-Type: APPLICATION/JSON"]),
    "msgpack in a type": post(lines=[LINES[0], b"Content-Type: application/json; x=msgpack"]),
    "msgpack": post(
        body=b"\x82\xa5owner\xa1w\xa3ttl\x01",
        lines=[LINES[0], b"Content-Type: application/msgpack"],
    ),
    "reads msgpack": post(lines=[*LINES, b"Accept: application/msgpack"]),
    "reads msgpack too": post(lines=[*LINES, b"Accept: text/html, application/vnd.msgpack;q=0.1"]),
    "reads all": post(lines=[*LINES, b"Accept: */*"]),
    "reads html": post(lines=[*LINES, b"Accept: text/html,*/*;q=0.8"]),
    "prefers json": post(lines=[*LINES, b"Accept: application/msgpack;q=0.1, application/json"]),
    "reads no json": post(lines=[*LINES, b"Accept: application/json;q=0, */*"]),
    "accepts upper-case msgpack": post(lines=[*LINES, b"Accept: APPLICATION/MSGPACK"]),
    "a byte order mark": post(body=b"\xef\xbb\xbf" + ACQUIRE_BODY),
    "if none match": post(lines=[*LINES, b"If-None-Match: *"]),
    "coded": post(lines=[*LINES, b"Content-Encoding: gzip"]),
    "identity": post(lines=[*LINES, b"Content-Encoding: identity"]),
    "idempotency": post(lines=[*LINES, b"Idempotency-Key: 1"]),
    "if match": post(lines=[*LINES, b"If-Match: *"]),
    "expect": post(lines=[*LINES, b"Expect: 100-continue"]),
    "expect more": post(lines=[*LINES, b"Expect: the-unexpected"]),
    "upgrade": post(lines=[*LINES, b"Connection: upgrade", b"Upgrade: websocket"]),
    "upgrade h2c": post(lines=[*LINES, b"Connection: Upgrade", b"Upgrade: h2c"]),
    "upgrade alone": post(lines=[*LINES, b"Upgrade: websocket"]),
    "close": post(lines=[*LINES, b"Connection: close"]),
    "keep": post(lines=[*LINES, b"Connection: Keep-Alive"]),
    "keep and close": post(lines=[*LINES, b"Connection: keep-alive, close"]),
    "two connections": post(lines=[*LINES, b"Connection: keep-alive", b"Connection: close"]),
    "1.0": post(version=b"HTTP/1.0"),
    "1.0 keep": post(lines=[*LINES, b"Connection: keep-alive"], version=b"HTTP/1.0"),
    "1.2": post(version=b"HTTP/1.2"),
    "2.0": post(version=b"HTTP/2.0"),
    "lower-case version": post(version=b"http/1.1"),
    "no version": post(version=b""),
    "two spaces": post(target=" /v1/locks/a/acquire"),
    "space in the path": post(target="/v1/locks/a b/acquire"),
    "GET": post(method=b"GET"),
    "PUT": post(method=b"PUT"),
    "lower-case method": post(method=b"post"),
    "empty lines first": b"\r\n\r\n" + ACQUIRE,
    "absolute": post(target="http://127.0.0.1/v1/locks/a/acquire"),
    "absolute elsewhere": post(target="http://evil.example/v1/locks/a/acquire"),
    "two slashes": post(target="//v1/locks/a/acquire"),
    "no name in the path": post(target="/v1/locks//acquire"),
    "a slash too many": post(target="/v1/locks/a/acquire/"),
    "a level too many": post(target="/v1/locks/a/b/acquire"),
    "query": post(target="/v1/locks/a/acquire?wait=1"),
    "empty query": post(target="/v1/locks/a/acquire?"),
    "fragment": post(target="/v1/locks/a/acquire#b"),
    "percent in the action": post(target="/v1/locks/a/%61cquire"),
    "percent in the collection": post(target="/v1/%6Cocks/a/acquire"),
    "refresh": post("refresh", {"owner": "w", "token": 1}),
    "check": post("check", {"token": 1}),
    "nothing": post("steal"),
    "long name": post(target=f"/v1/locks/{'n' * 257}/acquire"),
    "longer name": post(target=f"/v1/locks/{'n' * 800}/acquire"),
    "longest name": post(target=f"/v1/locks/{'n' * 9_000}/acquire"),
    "long value": post(lines=[*LINES, b"User-Agent: " + b"a" * 2_000]),
    "longest value": post(lines=[*LINES, b"User-Agent: " + b"a" * 9_000]),
    "many lines": post(lines=[*LINES, *(b"X-%d: 1" % number for number in range(130))]),
    "another line": post(lines=[*LINES, b"X-Request-Id: 1"]),
    "cookie": post(lines=[*LINES, b"Cookie: a=b"]),
    "authorization": post(lines=[*LINES, b"Authorization: Bearer x"]),
    # Input on which two parsers could disagree.
    "no length": post(length=b""),
    "length 0": post(length=b"Content-Length: 0", body=b""),
    "length +22": post(length=b"Content-Length: +22"),
    "length -22": post(length=b"Content-Length: -22"),
    "length 022": post(length=b"Content-Length: 022"),
    "length 0x16": post(length=b"Content-Length: 0x16"),
    "length 2 2": post(length=b"Content-Length: 2 2"),
    "length 22, 22": post(length=b"Content-Length: 22, 22"),
    "length 22.0": post(length=b"Content-Length: 22.0"),
    "length of nothing": post(length=b"Content-Length:"),
    "length of other digits": post(length="Content-Length: ²²".encode()),
    "length too large": post(length=b"Content-Length: 99999999999999999999"),
    "length just large": post(length=b"Content-Length: 18446744073709551615"),
    "two lengths": post(length=b"Content-Length: 22\r\nContent-Length: 22"),
    "two other lengths": post(length=b"Content-Length: 22\r\nContent-Length: 5"),
    "length and chunks": post(length=b"Content-Length: 22\r\nTransfer-Encoding: chunked"),
    "chunks and length": post(
        body=b"0\r\n\r\n" + RELEASE, length=b"Transfer-Encoding: chunked\r\nContent-Length: 5"
    ),
    "chunks": post(
        body=b"16\r\n" + ACQUIRE_BODY + b"\r\n0\r\n\r\n", length=b"Transfer-Encoding: chunked"
    ),
    "chunks with a trailer": post(
        body=b"16\r\n" + ACQUIRE_BODY + b"\r\n0\r\nOrigin: a\r\n\r\n",
        length=b"Transfer-Encoding: chunked",
    ),
    "other chunks": post(length=b"Transfer-Encoding: xchunked\r\nContent-Length: 22"),
    "chunks somewhere": post(length=b"Transfer-Encoding: gzip, chunked\r\nContent-Length: 22"),
    "chunks behind a tab": post(length=b"Transfer-Encoding:\tchunked\r\nContent-Length: 22"),
    "chunks behind a space": post(length=b"Transfer-Encoding : chunked\r\nContent-Length: 22"),
    "length behind LF": post(lines=[*LINES, b"User-Agent: a\nContent-Length: 0"]),
    "a request in a body": post(
        target="/v1/sessions", body=ACQUIRE, lines=[LINES[0], b"Content-Type: text/plain"]
    ),
    "a request in a value": b"GET /livez HTTP/1.1\r\nX: " + ACQUIRE,
}


def splits(data: bytes) -> list[tuple[bytes, bytes]]:
    return [(data[:at], data[at:]) for at in range(1, len(data))]
