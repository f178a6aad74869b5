"""Encoding of large responses in steps.

A ring, the holders of a lock and a lookup have no pages, and can be tens of megabytes.
"""

from collections.abc import Iterator
from typing import Any

from raftcoord.server.handling.encoded import to_json, to_msgpack
from raftcoord.server.handling.pacing import Pacer
from raftcoord.server.handling.response import Pieces, Response
from raftcoord.steps import Steps, batches

STEP = 15
"""Maximum entries per step. MessagePack frames up to 15 with one byte, which is easy to strip."""
MIN_STEPS = 64
"""Steps for a shorter collection: each of the 100 keys of a lookup can have 500 KB of members."""
PIECE = 1 << 20
"""Bytes that are written in one turn."""
_COLLECTIONS = frozenset((list, dict))
_ARRAY_32, _MAP_32 = b"\xdd", b"\xdf"


def is_large(response: Response) -> bool:
    """Return whether the value of a response has a long list or object."""
    body = response.value
    if type(body) is dict and not response.problem and "next" not in body:  # pages are bounded
        for value in body.values():
            if type(value) in _COLLECTIONS and len(value) > STEP:
                return True
    return False


async def encode_ahead(response: Response, pacer: Pacer, msgpack: bool) -> None:
    """Replace the value of a large response by its encoding."""
    parts = _as_msgpack(response.value) if msgpack else _as_json(response.value)
    response.value = await pacer.run(_collect(parts))


def _collect(parts: Iterator[bytes]) -> Steps[Pieces]:
    """Join parts into pieces. A single buffer of 50 MB would take 60 ms to grow."""
    pieces = Pieces([bytearray()])
    for part in parts:
        if len(pieces[-1]) >= PIECE:
            pieces.append(bytearray())
        pieces[-1] += part
        yield
    return pieces


def _is_long(value: Any) -> bool:
    return type(value) in _COLLECTIONS and len(value) > STEP


def _as_json(body: dict[str, Any]) -> Iterator[bytes]:
    for number, (field, value) in enumerate(body.items()):
        yield (b"," if number else b"{") + to_json(field) + b":"
        if _is_long(value):
            start, end = (b"[", b"]") if isinstance(value, list) else (b"{", b"}")
            for part in _parts(value):
                yield start + to_json(part)[1:-1]
                start = b","
            yield end
        else:
            yield to_json(value)
    yield b"}"


def _as_msgpack(body: dict[str, Any]) -> Iterator[bytes]:
    yield _MAP_32 + len(body).to_bytes(4)
    for field, value in body.items():
        yield to_msgpack(field)
        if _is_long(value):
            yield (_ARRAY_32 if isinstance(value, list) else _MAP_32) + len(value).to_bytes(4)
            for part in _parts(value):
                yield to_msgpack(part)[1:]
        else:
            yield to_msgpack(value)


def _parts(value: list[Any] | dict[str, Any]) -> Iterator[list[Any] | dict[str, Any]]:
    size = min(len(value) // MIN_STEPS + 1, STEP)
    return (
        batches(value, size) if isinstance(value, list) else map(dict, batches(value.items(), size))
    )
