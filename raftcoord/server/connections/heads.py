"""Reading of simple request heads, which costs a tenth of aiohttp's request objects.

A head is simple if it has the strictest syntax and only the headers that are listed here. Any other
is left to aiohttp's parser, because two parsers that disagree allow request smuggling (RFC 9112
§11.2).
"""

import re
from collections.abc import Callable
from functools import lru_cache
from typing import cast

from msgspec import Struct
from multidict import CIMultiDict

from raftcoord.server.connections.origins import is_browser

END = b"\r\n\r\n"
MAX_BODY = 8_192
"""Maximum body size of a simple request, in bytes."""
MAX_HEADER_BYTES, MAX_HEADERS = 4_096, 64
"""Limits of a simple head, well below aiohttp's 8,190 bytes per line and 128 lines."""
CACHE_SIZE = 512
"""Number of cached lines, and of cached heads. Clients repeat most lines in every request."""
_MAX_NAME = 128
_MAX_PARTIAL_HEAD = 16_384

REQUEST_LINE = re.compile(
    rb"(GET|POST|PUT|DELETE) (/[\w][\w.~%:@+,;=!$&'()*/?-]{0,4095}) HTTP/1\.1\r\n"
)
"""The first line of a simple request."""
_REQUEST = re.compile(rb"(?:GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS) [!-~]+ HTTP/1\.1\r\n")
_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")  # RFC 9110 §5.6.2
_SIMPLE_NAME = re.compile(
    r"accept(-encoding|-language)?|authorization|baggage|cache-control|cdn-loop|cf-.*|connection"
    r"|content-(length|type)|cookie|forwarded|host|idempotency-key|if-(none-)?match|pragma"
    r"|sentry-trace|trace(parent|state)|user-agent|via|x-.*"
)
"""Headers that mean nothing to aiohttp's parser or to `Origins`, or that `HeadReader` checks."""


class Head(Struct, frozen=True):
    """The headers of a request.

    Attributes:
        length: body size in bytes; -1 if only the parser can determine it, or no request follows.
        headers: None unless the head is simple and its Host is valid.
    """

    length: int
    headers: CIMultiDict[str] | None = None


_UNUSUAL = Head(-1)


class HeadReader:
    """Caching reader of header blocks.

    Args:
        is_known_host: returns whether a Host header is valid for this node.

    Attributes:
        served: number of requests that were served without aiohttp's parser.
    """

    def __init__(self, is_known_host: Callable[[str], bool]) -> None:
        self._is_known_host = is_known_host
        self._heads: dict[bytes, Head] = {}
        self._lines: dict[str, tuple[str, str]] = {}  # only those with a simple name
        self.served = 0

    def read(self, block: bytes) -> Head:
        """Read the header lines of a request, without the last CR LF and the empty line."""
        return self._heads.get(block) or self._parse(block)

    def _parse(self, block: bytes) -> Head:
        known, lines = self._lines, block.decode("latin-1").split("\r\n", MAX_HEADERS)
        is_simple = is_repeated = len(block) <= MAX_HEADER_BYTES
        if len(lines) > MAX_HEADERS:
            return _UNUSUAL
        found = list(map(known.get, lines))
        while None in found:
            at = found.index(None)
            name, colon, value = lines[at].partition(":")
            value, is_repeated = value.strip(" \t"), False
            is_allowed = _is_simple(name) if len(name) <= _MAX_NAME else None
            if is_allowed is None or not (colon and value.isascii() and value.isprintable()):
                return _UNUSUAL
            field = found[at] = name.lower(), value
            is_simple = is_simple and is_allowed
            if is_simple:
                if len(known) >= CACHE_SIZE:
                    known.clear()
                known[lines[at]] = field
        fields = dict(cast("list[tuple[str, str]]", found))
        length = _length(fields) if len(fields) == len(lines) else -1
        is_known = "host" in fields and self._is_known_host(fields["host"])
        is_simple = is_simple and not is_browser(fields.get("user-agent", ""))  # see `Origins`
        if not (is_simple and is_known and 0 <= length <= MAX_BODY):
            return Head(length)
        head = Head(length, CIMultiDict(fields))
        if is_repeated:  # a head with a request id or an idempotency key never comes again
            if len(self._heads) >= CACHE_SIZE:
                self._heads.clear()
            self._heads[block] = head
        return head


@lru_cache(maxsize=CACHE_SIZE)
def _is_simple(name: str) -> bool | None:
    """Return whether a simple head may have this header; None if it is not a valid name."""
    return _SIMPLE_NAME.fullmatch(name.lower()) is not None if _NAME.fullmatch(name) else None


def _length(fields: dict[str, str]) -> int:
    if "transfer-encoding" in fields:
        return -1
    if "connection" in fields and fields["connection"].lower() != "keep-alive":
        return -1  # it is the last request, or an upgrade
    text = fields.get("content-length", "0")
    is_number = text.isdigit() and len(text) <= 18 and (text[0] != "0" or text == "0")
    return int(text) if is_number else -1


class BoundaryTracker:
    """Tracker of the request boundaries in the bytes passed to aiohttp's parser.

    Attributes:
        at_boundary: whether the next byte starts a request.
        request_count: number of complete heads so far.
        lost: unusual input was seen, so boundaries are unknown from now on.
    """

    __slots__ = (
        "_body_remaining",
        "_heads",
        "_partial_head",
        "at_boundary",
        "lost",
        "request_count",
    )

    def __init__(self, heads: HeadReader) -> None:
        self._heads = heads
        self._body_remaining = 0
        self._partial_head = b""
        self.at_boundary = True
        self.request_count = 0
        self.lost = False

    def feed(self, data: bytes) -> None:
        """Advance over bytes that the parser receives."""
        if self.lost:
            return
        if self._partial_head:
            data = self._partial_head + data
        while data:
            if self._body_remaining:
                size = min(self._body_remaining, len(data))
                self._body_remaining -= size
                data = data[size:]
                continue
            end = data.find(END)
            if end < 0:
                self.lost = len(data) > _MAX_PARTIAL_HEAD
                break
            line = _REQUEST.match(data)
            length = -1 if line is None else self._heads.read(data[line.end() : end]).length
            if length < 0:
                self.lost = True
                break
            self.request_count += 1
            self._body_remaining = length
            data = data[end + 4 :]
        self._partial_head = b"" if self.lost else data
        self.at_boundary = not self._body_remaining and not self._partial_head and not self.lost
