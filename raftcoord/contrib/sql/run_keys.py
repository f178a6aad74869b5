"""What the outbox row of a `Saga`'s run says about its key.

A row may wait for its saga's window only if no repeat can outlast the key meanwhile: the key is
generated, or the cluster remembers it for 35 days. A relay of 0.8.0 rejects a row with a further
argument, so both facts are encoded in the arguments that it knows. The rows that 0.8.0 has written
show neither, and so keep their retention and never wait.
"""

from collections.abc import Mapping
from typing import Any, Final

from raftcoord.commands import TransactionBounds

REMEMBER: Final = (TransactionBounds.RETENTION + 1) / 1000
"""The `retention` that stands for `remember`. It is a millisecond more than the default."""
_UUID_LENGTH: Final = 36


def generated_key(row_key: str) -> str:
    """Return the key of a run without one of its own: the digits of its row's UUID."""
    return row_key[-_UUID_LENGTH:].replace("-", "")


def asks_to_remember(request: Mapping[str, Any]) -> bool:
    """Return whether the cluster is to remember the key of the run with these stored arguments."""
    return bool(request["retention"] == REMEMBER)


def may_wait(row_key: str, request: Mapping[str, Any]) -> bool:
    """Return whether a row may be held back for any time without the risk of a second run."""
    return asks_to_remember(request) or bool(request["key"].endswith(generated_key(row_key)))
