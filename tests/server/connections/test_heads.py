"""`heads` either agrees with aiohttp's parser or leaves the request to it."""

import asyncio
from itertools import pairwise
from typing import Any

import pytest
from aiohttp.http import HttpProcessingError, HttpRequestParser
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcoord.server.connections import heads
from raftcoord.server.connections.heads import END, REQUEST_LINE, BoundaryTracker, Head, HeadReader
from tests.memory import kept_bytes
from tests.server.connections.parsers_agree_helpers import (
    ACQUIRE,
    LINES,
    RELEASE,
    SESSION,
    STATUS,
    UNUSUAL,
    post,
)


def is_known_host(host: str) -> bool:
    return host == "127.0.0.1"


def head(*lines: bytes, known: HeadReader | None = None) -> Head:
    return (known or HeadReader(is_known_host)).read(b"\r\n".join(lines))


HOST = b"Host: 127.0.0.1"

CLIENTS = {
    "bench": [HOST, b"Content-Type: application/json", b"Content-Length: 31"],
    "wrk": [HOST, b"Content-Type: application/json", b"Content-Length: 31"],
    "curl": [
        HOST,
        b"User-Agent: curl/8.9.1",
        b"Accept: */*",
        b"Content-Type: application/json",
        b"Content-Length: 31",
    ],
    "http.client": [HOST, b"Accept-Encoding: identity", b"Content-Length: 31"],
    "urllib": [
        b"Accept-Encoding: identity",
        b"Content-Type: application/json",
        b"User-Agent: Python-urllib/3.11",
        b"Content-Length: 31",
        HOST,
    ],
    "requests": [
        HOST,
        b"User-Agent: python-requests/2.32.3",
        b"Accept-Encoding: gzip, deflate, br, zstd",
        b"Accept: */*",
        b"Connection: keep-alive",
        b"Content-Length: 31",
        b"Content-Type: application/json",
    ],
    "httpx": [
        HOST,
        b"Accept: */*",
        b"Accept-Encoding: gzip, deflate",
        b"Connection: keep-alive",
        b"User-Agent: python-httpx/0.27.2",
        b"Content-Length: 31",
        b"Content-Type: application/json",
    ],
    "aiohttp": [
        HOST,
        b"Accept: */*",
        b"Accept-Encoding: gzip, deflate",
        b"User-Agent: Python/3.11 aiohttp/3.14.5",
        b"Content-Length: 31",
        b"Content-Type: application/json",
    ],
    "Go": [
        HOST,
        b"User-Agent: Go-http-client/1.1",
        b"Content-Length: 31",
        b"Content-Type: application/json",
        b"Accept-Encoding: gzip",
    ],
    "Java": [
        b"Content-Length: 31",
        HOST,
        b"User-Agent: Java-http-client/21.0.1",
        b"Content-Type: application/json; charset=utf-8",
    ],
    "axios": [
        b"Accept: application/json, text/plain, */*",
        b"Content-Type: application/json",
        b"User-Agent: axios/1.7.7",
        b"Content-Length: 31",
        b"Accept-Encoding: gzip, compress, deflate, br",
        HOST,
        b"Connection: keep-alive",
    ],
}


@pytest.mark.parametrize("lines", CLIENTS.values(), ids=CLIENTS.keys())
def test_common_clients_send_simple_requests(lines: list[bytes]) -> None:
    assert head(*lines).headers is not None


@pytest.mark.parametrize(
    "line",
    [
        b"Connection: close",
        b"Content-Encoding: identity",
        b"Content-Length: 8193",
        b"Expect: 100-continue",
        b"Host: 127.0.0.1",
        b"Host: localhost",
        b"Origin: http://127.0.0.1",
        b"Proxy-Connection: close",
        b"Referer: http://127.0.0.1/",
        b"Sec-Fetch-Site: none",
        b"Sec-WebSocket-Key1: a",
        b"Transfer-Encoding: chunked",
        b"Upgrade: websocket",
        b"User-Agent: " + b"x" * 4_096,
        b"X-A: 1\r\nx-a: 2",
        b"\r\n".join(b"X-%d: 1" % number for number in range(heads.MAX_HEADERS)),
    ],
    ids=lambda line: line[:30],
)
def test_a_header_that_concerns_the_parser_or_browsers_is_not_simple(line: bytes) -> None:
    reader = HeadReader(is_known_host)
    assert head(HOST, known=reader).headers is not None
    for _ in range(3):  # also from the caches
        assert head(HOST, line, known=reader).headers is None


def test_a_host_can_become_known() -> None:
    known: set[str] = set()
    reader = HeadReader(lambda host: host in known)
    for _ in range(3):
        assert head(b"Host: new.example", known=reader).headers is None
    known.add("new.example")
    assert head(b"Host: new.example", known=reader).headers == {"host": "new.example"}


def test_the_caches_are_bounded() -> None:
    known = HeadReader(is_known_host)
    for number in 2 * sorted(2 * list(range(1_000))):
        head(HOST, b"User-Agent: %d" % number, known=known)
        head(HOST, b"User-Agent: %d" % number + b"x" * heads.MAX_HEADER_BYTES, known=known)
    for cache in (known._heads, known._lines):
        assert 0 < len(cache) <= heads.CACHE_SIZE
        assert max(map(len, cache)) <= heads.MAX_HEADER_BYTES


class Parser:
    """aiohttp's parser and the requests that it has parsed."""

    def __init__(self) -> None:
        self._parser = HttpRequestParser(
            self,
            asyncio.get_running_loop(),
            1 << 16,
            max_line_size=8190,
            max_field_size=8190,
            max_headers=128,
            auto_decompress=False,
        )
        self.found: list[tuple[Any, Any]] = []
        self.failed = False
        self.upgraded = False

    def feed(self, data: bytes) -> None:
        try:
            messages, upgraded, _ = self._parser.feed_data(data)
        except HttpProcessingError:
            self.failed = True
            return
        self.found += messages
        self.upgraded = self.upgraded or upgraded

    def pause_reading(self) -> None: ...
    def resume_reading(self, resume_parser: bool = True) -> None: ...


REQUESTS = st.sampled_from([ACQUIRE, RELEASE, STATUS, SESSION, *UNUSUAL.values()]).filter(
    lambda data: len(data) < 4_000
)
BITS = st.sampled_from(
    [
        *(bytes([byte]) for byte in b'\r\n\t :;,0129/%#?aAx-_"\\\0\x01\x7f\x80\xff'),
        b"\r\n",
        b"\r\n\r\n",
        b"\n\n",
        b"\r\n ",
        b"Content-Length: 5\r\n",
        b"Transfer-Encoding: chunked\r\n",
        b"Host: 127.0.0.1\r\n",
        b"HTTP/1.1",
        b"",
    ]
)


@st.composite
def damaged(draw: st.DrawFn) -> bytes:
    """Draw a request with a few bytes inserted, deleted or replaced."""
    data = draw(REQUESTS)
    for _ in range(draw(st.integers(0, 3))):
        at = draw(st.integers(0, len(data)))
        data = data[:at] + draw(BITS) + data[at + draw(st.integers(0, 2)) :]
    return data


def pieces(data: bytes, ends: list[int]) -> list[bytes]:
    cuts = [0, *sorted(end % (len(data) + 1) for end in ends), len(data)]
    return [data[start:end] for start, end in pairwise(cuts) if start < end]


@settings(max_examples=300, deadline=None)
@given(st.lists(damaged(), min_size=1, max_size=4), st.lists(st.integers(0, 10_000), max_size=5))
def test_request_boundaries_agree_with_the_parser(stream: list[bytes], ends: list[int]):
    async def run() -> None:
        tracker, parser = BoundaryTracker(HeadReader(is_known_host)), Parser()
        for piece in pieces(b"".join(stream), ends):
            tracker.feed(piece)
            parser.feed(piece)
            if parser.failed or parser.upgraded:
                assert parser.failed or tracker.lost
                return
            if tracker.at_boundary:
                assert len(parser.found) == tracker.request_count
                assert all(payload.is_eof() for _, payload in parser.found)
        if tracker.at_boundary:
            parser.feed(ACQUIRE)
            assert not parser.failed
            assert len(parser.found) == tracker.request_count + 1
            assert parser.found[-1][0].path == "/v1/locks/a/acquire"

    asyncio.run(run())


@settings(max_examples=500, deadline=None)
@given(damaged().filter(lambda data: REQUEST_LINE.match(data) is not None))
def test_a_simple_request_is_the_same_for_the_parser(data: bytes) -> None:
    async def run() -> None:
        line = REQUEST_LINE.match(data)
        assert line is not None
        end = data.find(END, line.end() - 2) + len(END)
        summary = HeadReader(is_known_host).read(data[line.end() : end - len(END)])
        if end < len(END) or summary.headers is None or len(data) != end + summary.length:
            return
        parser = Parser()
        parser.feed(data)
        assert not parser.failed
        ((message, payload),) = parser.found
        assert (message.method, message.version) == (line[1].decode(), (1, 1))
        assert message.path == line[0].split(b" ")[1].decode()
        assert not any((message.should_close, message.upgrade, message.chunked))
        assert message.headers == summary.headers
        assert payload.is_eof()
        assert payload.read_nowait() == data[end:]

    asyncio.run(run())


def test_request_boundaries() -> None:
    tracker = BoundaryTracker(HeadReader(is_known_host))
    for data, between, requests in (
        (b"", True, 0),
        (ACQUIRE, True, 1),
        (ACQUIRE[:10], False, 1),
        (ACQUIRE[10:-5], False, 2),
        (ACQUIRE[-5:-1], False, 2),
        (ACQUIRE[-1:] + STATUS + SESSION, True, 4),
        (STATUS + SESSION[:-1], False, 6),
        (SESSION[-1:], True, 6),
    ):
        tracker.feed(data)
        assert (tracker.at_boundary, tracker.request_count, tracker.lost) == (
            between,
            requests,
            False,
        )
    tracker.feed(post(length=b"Transfer-Encoding: chunked", lines=LINES))
    assert tracker.lost
    tracker.feed(ACQUIRE)
    assert not tracker.at_boundary


def test_an_endless_head_is_not_buffered() -> None:
    tracker = BoundaryTracker(HeadReader(is_known_host))
    tracker.feed(STATUS[:-2])
    for _ in range(20):
        tracker.feed(b"X: " + b"x" * 1_000 + b"\r\n")
    assert tracker.lost
    assert kept_bytes(tracker) == 0
