"""Inspection of request heads without a full parser.

The fast path needs to know whether a request is plain, and at which byte the next request starts.
Any unusual syntax is left to aiohttp's parser, because two parsers that disagree allow request
smuggling (RFC 9112 §11.2).
"""

import re
from collections.abc import Callable

from msgspec import Struct

from raftcoord.server.api.media import JSON, media_type, prefers_msgpack

END = b"\r\n\r\n"
MAX_BODY = 8_192
"""Maximum body size of a plain request, in bytes."""
MAX_HEADER_BYTES = 2_048
"""Maximum total size of a plain request's headers, well below aiohttp's limit for a single line."""
_CACHE_SIZE = 512
"""Number of cached header blocks. Clients repeat the same headers in every request, and a cache hit
takes 0.1 µs instead of 5 µs.
"""
_MAX_PARTIAL_HEAD = 16_384

_REQUEST = re.compile(rb"(?:GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS) [!-~]+ HTTP/1\.1\r\n")
_FIELD = re.compile(rb"([!#$%&'*+.^_`|~0-9A-Za-z-]+):[ \t]*((?:[!-~](?:[ -~]*[!-~])?)?)[ \t]*")
_LENGTH = re.compile(rb"0|[1-9][0-9]{0,17}")
_HARMLESS = frozenset(
    (
        b"accept",
        b"accept-encoding",
        b"accept-language",
        b"authorization",
        b"cache-control",
        b"connection",
        b"content-length",
        b"content-type",
        b"host",
        b"pragma",
        b"user-agent",
    )
)


class Head(Struct, frozen=True):
    """Summary of a request's headers.

    Attributes:
        length: body size in bytes; -1 if only the parser can determine it, or no request follows.
        plain: the Host is valid, request and response are JSON, and no header other than
            Authorization affects the result.
        authorization: the Authorization header, or None.
        has_content_type: whether there is a Content-Type header.
    """

    length: int
    plain: bool
    authorization: str | None = None
    has_content_type: bool = False


_UNUSUAL = Head(-1, False)


class HeadReader:
    """Caching reader of header blocks.

    Args:
        is_known_host: returns whether a Host header is valid for this node.
    """

    def __init__(self, is_known_host: Callable[[str], bool]) -> None:
        self._is_known_host = is_known_host
        self._cache: dict[bytes, Head] = {}

    def read(self, block: bytes) -> Head:
        """Summarize the headers of a request.

        Args:
            block: the header lines, each ending in CR LF, and the final empty line.
        """
        return self._cache.get(block) or self._parse(block)

    def _parse(self, block: bytes) -> Head:
        fields = _fields(block)
        length = -1 if fields is None else _length(fields)
        if fields is None or length < 0:
            return _UNUSUAL
        known = b"host" in fields and self._is_known_host(fields[b"host"].decode())
        short = len(block) <= MAX_HEADER_BYTES
        credential = fields.get(b"authorization")
        plain = known and short and _is_plain(fields, length)
        authorization = None if credential is None else credential.decode()
        head = Head(length, plain, authorization, b"content-type" in fields)
        # An unknown host is not cached: it may become known after its first request.
        if known and short:
            if len(self._cache) >= _CACHE_SIZE:
                self._cache.clear()
            self._cache[block] = head
        return head


def _fields(block: bytes) -> dict[bytes, bytes] | None:
    """Return the headers by lower-case name; None if a line is unusual or a name is repeated."""
    fields: dict[bytes, bytes] = {}
    for line in block.removesuffix(END).split(b"\r\n"):
        found = _FIELD.fullmatch(line)
        if found is None:
            return None
        name = found[1].lower()
        if name in fields:
            return None
        fields[name] = found[2]
    return fields


def _length(fields: dict[bytes, bytes]) -> int:
    if b"transfer-encoding" in fields:
        return -1
    if fields.get(b"connection", b"keep-alive").lower() != b"keep-alive":
        return -1  # it is the last request, or an upgrade
    length = fields.get(b"content-length", b"0")
    return int(length) if _LENGTH.fullmatch(length) else -1


def _is_plain(fields: dict[bytes, bytes], length: int) -> bool:
    media = fields.get(b"content-type", JSON.encode()).decode()
    accept = fields.get(b"accept")
    return (
        length <= MAX_BODY
        and fields.keys() <= _HARMLESS
        and media_type(media) == JSON
        and not prefers_msgpack(None if accept is None else accept.decode(), media)
    )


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
            length = -1 if line is None else self._heads.read(data[line.end() : end + 4]).length
            if length < 0:
                self.lost = True
                break
            self.request_count += 1
            self._body_remaining = length
            data = data[end + 4 :]
        self._partial_head = b"" if self.lost else data
        self.at_boundary = not self._body_remaining and not self._partial_head and not self.lost
