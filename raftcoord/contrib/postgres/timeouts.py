"""Carries the timeout of a transaction into the database.

Two transactions can wait for each other's rows in different databases, and neither database sees
the cycle. The cluster aborts both, but their clients are blocked in a statement and never learn of
it. Each database must therefore end the wait itself.

- `statement_timeout` does not cover the deferred constraints that PREPARE and COMMIT check, and
  `lock_timeout` restarts with each lock, so both are set.
- Both count from the start of the wait, which can therefore end up to one timeout late.
- `transaction_timeout` and `idle_in_transaction_session_timeout` would close the user's connection.
  Only a `Poller` sets the latter, because nothing else frees the fence of a frozen worker.
"""

import math
from typing import Final, LiteralString

MIN_TIMEOUT: Final = 200
"""Milliseconds that each statement gets even at the deadline, because ROLLBACK must succeed."""
MAX_TIMEOUT: Final = 2**31 - 1
"""Most milliseconds that PostgreSQL accepts: almost 25 days, while a saga may take 30."""
INSUFFICIENT_PRIVILEGE: Final = "42501"
UNDEFINED_TABLE: Final = "42P01", "3F000"
"""A missing table, and a missing schema."""
AFTER_FIRST_LOCK: Final = (
    "set_config('lock_timeout', current_setting('raftcoord.lock_timeout'), true)"
)
_QUERY_CANCELED: Final = "57014"
_LOCK_NOT_AVAILABLE: Final = "55P03"


def lower(setting: LiteralString, seconds: float) -> LiteralString:
    """Return a SQL expression that sets a timeout for this transaction, unless it is lower."""
    return f"set_config('{setting}', {_lowered(setting, seconds)}, true)"


def _lowered(setting: LiteralString, seconds: float) -> LiteralString:
    limit = math.ceil(min(max(seconds * 1000, MIN_TIMEOUT), MAX_TIMEOUT))
    current = f"nullif(1000 * date_part('epoch', current_setting('{setting}')::interval), 0)"
    return f"least({current}, {limit})::int::text"


def limit_waits(seconds: float) -> LiteralString:
    """Return a SQL expression that limits each later statement of this transaction."""
    return f"{lower('statement_timeout', seconds)} || {lower('lock_timeout', seconds)}"


def limit_round(seconds: float, first_lock: int | None = None) -> LiteralString:
    """Return a SQL expression like `limit_waits` that also limits the client's pauses.

    Args:
        first_lock: seconds that replace the limit for locks until `AFTER_FIRST_LOCK`.
    """
    idle = lower("idle_in_transaction_session_timeout", seconds)
    if first_lock is None:
        return f"{limit_waits(seconds)} || {idle}"
    later = f"set_config('raftcoord.lock_timeout', {_lowered('lock_timeout', seconds)}, true)"
    locks = f"set_config('lock_timeout', least({later}::int, {first_lock * 1000})::text, true)"
    return f"{lower('statement_timeout', seconds)} || {locks} || {idle}"


def sqlstate(error: BaseException) -> str | None:
    """Return the code of a driver's error, or None for any other exception."""
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)


def is_timeout(error: BaseException) -> bool:
    """Return whether the database has cancelled a statement. ORMs wrap the driver's error."""
    codes = sqlstate(error), sqlstate(error.__cause__ or error)
    return _QUERY_CANCELED in codes or _LOCK_NOT_AVAILABLE in codes
