"""Limits that all resources share. The module of each resource has a class with its own.

Durations are in milliseconds, sizes in bytes. The server validates requests against the limits. The
state machine rechecks those that it depends on.
"""

from collections.abc import Iterator
from itertools import chain, compress, islice, repeat
from typing import Any, Final

import msgspec

NAME_BYTES: Final = 256
META_BYTES: Final = 4096
META_DEPTH: Final = 16
BATCH: Final = 256
"""Commands per entry."""
STORED_ANSWERS: Final = 16_384
STORED_ANSWER_BYTES: Final = 16 << 20
IDEMPOTENCY_RETENTION: Final = 600_000
IDEMPOTENCY_KEYS: Final = 100_000
"""Idempotency keys per caller."""
LANE_PREFIX: Final = "raftcoord-lane:"
"""Start of an idempotency key that replaces its predecessor; see `machine.requests.lanes`."""
IDEMPOTENCY_REPLY_BYTES: Final = 4_096
IDEMPOTENCY_BYTES: Final = 256 << 20
"""Memory for the idempotency keys of all callers."""
GATEWAY_MEMORY: Final = 86_400_000
FEED: Final = 100_000
"""Events kept for watchers."""
FEED_BYTES: Final = 32 << 20

_CONTAINERS = (dict, list, tuple)
_encoder = msgspec.msgpack.Encoder()


def name_problem(name: str, limit: int = NAME_BYTES) -> str | None:
    """Return why the name of a lock, ring, member, participant or key is invalid, or None."""
    if not name:
        return "is empty"
    try:
        size = len(name.encode())
    except UnicodeEncodeError:
        return "is not valid UTF-8"
    if size > limit:
        return f"has {size} bytes, at most {limit} are allowed"
    if name in (".", ".."):
        return "may not be . or .."
    if any(character < " " or "\x7f" <= character <= "\x9f" for character in name):
        return "has control characters"
    return None


def meta_problem(meta: dict[str, Any], limit: int = META_BYTES) -> str | None:
    """Return why a caller's metadata is invalid, or None.

    The depth is limited because decoding is recursive: a value that just fits on one node's stack
    could overflow another's.
    """
    too_deep = f"is nested deeper than {META_DEPTH}"
    try:  # The size comes first, because encoding is much faster than `layers`.
        size = len(_encoder.encode(meta))
    except RecursionError:
        return too_deep
    except (OverflowError, UnicodeEncodeError):
        return "has a number or string that MessagePack cannot represent"
    if size > limit:
        return f"has {size} bytes as MessagePack, at most {limit} are allowed"
    return too_deep if any(islice(layers(meta), META_DEPTH, None)) else None


def layers(value: Any) -> Iterator[list[Any]]:
    """Yield the lists and dicts in a value, one level of nesting at a time."""
    found = [value]
    # Mostly in C: the `meta` of a transaction can have 65,000 containers.
    while found := list(compress(found, map(isinstance, found, repeat(_CONTAINERS)))):
        yield found
        contents = (one.values() if type(one) is dict else one for one in filter(None, found))
        found = list(chain.from_iterable(contents))
