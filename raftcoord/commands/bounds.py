"""Limits on requests and on the state. Durations are in milliseconds, sizes in bytes.

The server validates requests against them. The state machine rechecks those that it depends on.
"""

from collections.abc import Iterator
from itertools import chain, compress, islice, repeat
from typing import Any, Final

import msgspec

from raftcoord import kinds

NAME_BYTES: Final = 256
META_BYTES: Final = 4096
META_DEPTH: Final = 16
SESSION_TTL_MIN: Final = 2_000
SESSION_TTL: Final = 86_400_000
HOLDINGS: Final = 1_024
LOCK_TTL: Final = 86_400_000
LOCK_DELAY: Final = 3_600_000
SEMAPHORE: Final = 100_000
REENTRIES: Final = 256
LOCKS_AT_ONCE: Final = 64
WAIT: Final = 3_600_000
QUEUE: Final = 10_000
JOINED_REQUESTS: Final = 64
ELECTIONS: Final = 10_000
"""Leaderless elections that are retained."""
ELECTION_MEMORY: Final = 2_592_000_000
SLOTS: Final = 100_000
SLOT_RETENTION: Final = 2_592_000_000
MEMBERS: Final = 1_000
VIRTUAL_NODES: Final = 1_024
WEIGHT_MIN: Final = 0.01
WEIGHT: Final = 100.0
RING_VERSIONS: Final = 128
RING_POINTS: Final = 1 << 17
"""Points per ring."""
HANDOFF_POINTS: Final = 1_024
"""Points per member of a handoff ring. Each is a range, and all are handed off in one entry."""
HANDOFF_MEMBERS: Final = 16
"""Members per session in all handoff rings. They all leave in one entry."""
LOOKUP_PLACES: Final = 100_000
"""Keys times members per key, in one lookup."""
PARTICIPANTS: Final = 64
GUARDS: Final = 64
GUARDED_RINGS: Final = 4
"""Rings with key guards per transaction. The cache must hold the points of all of them."""
GUARD_KEY: Final = 1_024
"""Characters in a guarded ring key, which is stored in the log."""
CALLBACK_URL: Final = 1_024
"""Characters in a callback URL."""
CALLBACK_ERROR: Final = 200
CALLBACK_NOTES: Final = 1_024
TRANSACTION_TIMEOUT: Final = 86_400_000
ASK_TIMEOUT: Final = 2_592_000_000
"""Timeout of a transaction in which the leader requests the votes."""
RESULT_BYTES: Final = 1_024
RESULTS_BYTES: Final = 16_384
"""Results of all participants of a transaction, as JSON."""
TRANSACTION_META_BYTES: Final = 64 << 10
STEP_RESULT_BYTES: Final = 16 << 10
STEP_RESULTS_BYTES: Final = 64 << 10
"""These three replace `META_BYTES`, `RESULT_BYTES` and `RESULTS_BYTES` from level 4 on."""
KEPT_ATTEMPTS: Final = 8
"""Latest attempts that are kept per participant."""
CALLBACK_HEADERS_BYTES: Final = 8 << 10
"""Names and values of the `headers` of a transaction."""
TRACE_BYTES: Final = 1_024
"""Names and values of the trace context of a transaction."""
VOTE_ATTEMPTS: Final = 1_000_000
REQUEST_TIMEOUT: Final = 600_000
RETRY_INTERVAL: Final = 86_400_000
TRACKED_BYTES: Final = 512 << 20
"""Memory for all transactions with `ask` or callbacks."""
DTM_BRANCHES: Final = PARTICIPANTS - 1
DTM_BYTES: Final = 128 << 10
"""Payloads, URLs and headers of one dtm transaction."""
RETENTION: Final = 3_600_000
"""Default retention of a transaction."""
RETENTION_MAX: Final = 2_592_000_000
FORGOTTEN_COMMITS: Final = 100_000
"""Commits that operators may forget. Each leaves a permanent marker."""
SIMPLE_EXPIRE: Final = 86_400_000
SIMPLE_RETENTION: Final = 600_000
KEY_BYTES: Final = 1_024
VALUE_BYTES: Final = 256 << 10
"""A request body ends at 1 MiB, and may hold a value in base64."""
KEY_TTL: Final = 2_592_000_000
COMMIT_OPERATIONS: Final = 128
"""Conditions of a commit of keys, and operations per branch, as in etcd."""
COMMIT_KEYS: Final = 4_096
COMMIT_BYTES: Final = 16 << 20
"""Keys that one commit may compare or change, and the size of their present values."""
KEY_HISTORY: Final = 100_000
"""Changes of keys that are kept for watches and for reads at an earlier version."""
KEY_HISTORY_BYTES: Final = 32 << 20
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
MEMORY_LIMITS: Final = {
    name: limit.default for name, limit in kinds.LIMITS.items() if limit.default
}
"""Default budget and limits of features. They replace `IDEMPOTENCY_KEYS`, `IDEMPOTENCY_BYTES`,
`SLOTS` and `TRACKED_BYTES` from level 4 on."""
MEMORY_LIMIT_MIN: Final = 1 << 20
MEMORY_LIMIT_MAX: Final = 1 << 40
FEED: Final = 100_000
"""Events kept for watchers."""
FEED_BYTES: Final = 32 << 20

ROLES: Final = 1_000
RULES: Final = 256
"""Rules per role."""
IDENTITIES: Final = 10_000
ROLES_OF_ONE: Final = 64
"""Roles per identity."""
CREDENTIALS: Final = 8
"""Credentials per identity: one in use, its replacement, and a few that were never cleaned up."""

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
