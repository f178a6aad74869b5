"""What the outbox row of a `Saga`'s run says about its key.

A row may wait for its saga's window only if no repeat can outlast the key meanwhile: the key is
generated, or the cluster keeps it for long. A relay of 0.8.0 rejects a row with a further argument,
so a generated key and `remember` are encoded in the arguments that it knows. The rows that 0.8.0
has written show neither, and so keep their retention.
"""

from collections.abc import Mapping
from typing import Any, Final

from raftcoord.commands import TransactionBounds

REMEMBER: Final = (TransactionBounds.RETENTION + 1) / 1000
"""The `retention` that stands for `remember`. It is a millisecond more than the default."""
LONG_RETENTION: Final = 7 * 86_400
"""Seconds. They cover a webhook's repeats of three days, and a wait of four."""
HAS_ROW: Final = "has_row"
"""The further argument of a run whose saga has `db=`. A relay of 0.8.0 rejects such a row, and
so leaves it to a newer one. It would otherwise begin the run even at a node of 0.8.0."""
_UUID_LENGTH: Final = 36


def generated_key(row_key: str) -> str:
    """Return the key of a run without one of its own: the digits of its row's UUID."""
    return row_key[-_UUID_LENGTH:].replace("-", "")


def asks_to_remember(request: Mapping[str, Any]) -> bool:
    """Return whether the cluster is to remember the key of the run with these stored arguments."""
    return bool(request["retention"] == REMEMBER)


def may_wait(row_key: str, request: Mapping[str, Any]) -> bool:
    """Return whether a row may be held back for any time without the risk of a second run."""
    if asks_to_remember(request) or request["retention"] >= LONG_RETENTION:
        return True
    return bool(request["key"].endswith(generated_key(row_key)))
