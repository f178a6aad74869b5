"""Encoding of large responses in steps.

A ring, the holders of a lock and a lookup have no pages, and can be tens of megabytes.
"""

from collections.abc import Callable
from typing import Any

from msgspec import Raw

from raftcoord.server.api.encoded import to_json, to_msgpack
from raftcoord.server.api.pacing import Pacer
from raftcoord.server.api.response import Response
from raftcoord.steps import Steps, batches

STEP = 15
"""Entries per step: the most that MessagePack frames with one byte, which is easy to strip."""
_ARRAY_32, _MAP_32 = b"\xdd", b"\xdf"


async def encode_ahead(response: Response, pacer: Pacer, *, msgpack: bool) -> None:
    """Replace the long lists and objects at the top of a response by their encoding."""
    body = response.value
    if type(body) is dict and not response.problem and "next" not in body:  # pages are bounded
        for field, value in body.items():
            if type(value) in (list, dict) and len(value) > STEP:
                encoded = await pacer.run((_as_msgpack if msgpack else _as_json)(value))
                response.value = {**response.value, field: encoded}


def _as_json(value: list[Any] | dict[str, Any]) -> Steps[Raw]:
    opening, closing = (b"[", b"]") if isinstance(value, list) else (b"{", b"}")
    data = bytearray(opening)
    yield from _append(data, value, lambda part: to_json(part)[1:-1] + b",")
    data[-1:] = closing
    return Raw(data)


def _as_msgpack(value: list[Any] | dict[str, Any]) -> Steps[Raw]:
    data = bytearray((_ARRAY_32 if isinstance(value, list) else _MAP_32) + len(value).to_bytes(4))
    yield from _append(data, value, lambda part: to_msgpack(part)[1:])
    return Raw(data)


def _append(
    data: bytearray, value: list[Any] | dict[str, Any], encode: Callable[[Any], bytes]
) -> Steps[None]:
    for batch in batches(value, STEP):
        data += encode(batch if isinstance(value, list) else {key: value[key] for key in batch})
        yield
