"""The end of a credential by a node's wall clock.

The state machine deletes a credential by cluster time, which omits outages, and which a restore
turns back. So the node that gets a request also compares the credential's end with its own clock.
It deletes nothing, because a wrong clock must not end credentials for good.
"""

from datetime import UTC, datetime

from raftcoord.errors import Unauthenticated
from raftcoord.machine.access.access import Access


def require_unexpired(access: Access, public: str, unix_time: float) -> None:
    """Raise Unauthenticated if the creation time of a credential plus its lifetime has passed."""
    end = access.intended_end(public)
    if end is not None and end <= unix_time * 1000:
        now = f"{datetime.fromtimestamp(unix_time, UTC):%Y-%m-%dT%H:%M:%SZ}"
        text = f"the credential has expired; this node's clock shows {now}"
        raise Unauthenticated(text, reason="unknown")
