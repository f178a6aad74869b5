"""Encoding of large responses in steps.

A ring, the holders of a lock and a lookup have no pages, and can be tens of megabytes.
"""

from collections.abc import Iterator
from typing import Any

from msgspec import Raw

from raftcoord.server.api.encoded import to_json, to_msgpack
from raftcoord.server.api.pacing import Pacer
from raftcoord.server.api.response import Response
from raftcoord.steps import Steps, batches

STEP = 15
"""Maximum entries per step. MessagePack frames up to 15 with one byte, which is easy to strip."""
MIN_STEPS = 64
"""Steps for a shorter collection: each of the 100 keys of a lookup can have 500 KB of members."""
_ARRAY_32, _MAP_32 = b"\xdd", b"\xdf"


async def encode_ahead(response: Response, pacer: Pacer, *, msgpack: bool) -> None:
    """Replace the value of a response by its encoding, if it has a long list or object."""
    body = response.value
    if type(body) is not dict or response.problem or "next" in body:  # pages are bounded
        return
    if any(map(_is_long, body.values())):
        response.value = Raw(await pacer.run(_as_msgpack(body) if msgpack else _as_json(body)))


def _is_long(value: Any) -> bool:
    return type(value) in (list, dict) and len(value) > STEP


def _as_json(body: dict[str, Any]) -> Steps[bytearray]:
    data = bytearray(b"{")
    for field, value in body.items():
        data += to_json(field) + b":"
        if _is_long(value):
            data += b"[" if isinstance(value, list) else b"{"
            for part in _parts(value):
                data += to_json(part)[1:-1] + b","
                yield
            data[-1:] = b"]" if isinstance(value, list) else b"}"
        else:
            data += to_json(value)
        data += b","
    data[-1:] = b"}"
    return data


def _as_msgpack(body: dict[str, Any]) -> Steps[bytearray]:
    data = bytearray(_MAP_32 + len(body).to_bytes(4))
    for field, value in body.items():
        data += to_msgpack(field)
        if _is_long(value):
            data += (_ARRAY_32 if isinstance(value, list) else _MAP_32) + len(value).to_bytes(4)
            for part in _parts(value):
                data += to_msgpack(part)[1:]
                yield
        else:
            data += to_msgpack(value)
    return data


def _parts(value: list[Any] | dict[str, Any]) -> Iterator[list[Any] | dict[str, Any]]:
    size = min(len(value) // MIN_STEPS + 1, STEP)
    return (
        batches(value, size) if isinstance(value, list) else map(dict, batches(value.items(), size))
    )
