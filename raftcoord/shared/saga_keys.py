"""The marks in the keys of runs and of outbox rows.

The state machine uses them from feature level 10 on, so a change needs a new level.
"""

import re
from typing import Final

MARKER: Final = "steps/"
"""Part of the key of every run of a `Saga`, which is `{prefix}steps/{saga}/{key}`."""
KEY_MARK: Final = "raftcoord/outbox/"
"""Part of the key of every row of an outbox, between the sender's prefix and a UUID."""
_SAGA: Final = re.compile(f"{MARKER}[^/]+/")


def saga_prefix(key: str | None) -> str:
    """Return a run's key up to the end of its saga's name; empty for any other key.

    No record tells where the prefix ends. The first `steps/` counts, because a developer chooses
    the prefix, whereas the caller's key can be any text, such as the key of another run.
    """
    match = _SAGA.search(key or "")
    return "" if match is None else match.string[: match.end()]
