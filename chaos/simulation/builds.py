"""Two builds of the product, for clusters that are upgraded while they work.

Both builds run the same code; they differ in the highest feature level that they know. The newer
one treats a session's `meta` as a field that came with its last level: an older build would not
understand it, so the log must not contain it before every member is new.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from raftcoord.commands import LEVELS, AnyCommand, Change, Levels, OpenSession
from raftcoord.errors import UpgradeUnfinished

if TYPE_CHECKING:
    from raftcoord.server.gateway.gateway import Gateway
    from raftcoord.server.gateway.in_flight import Submission

OLD = Levels(*LEVELS.steps[:-1])
NEW = Levels(*OLD.steps, {**LEVELS.steps[-1], "session.open": Change(2, ("meta",))})

ORDINARY = OpenSession(5_000)
ADVANCED = OpenSession(5_000, {"host": "a"})
"""What only the newer build knows."""


def without_news(gateway: Gateway) -> None:
    """Let a gateway refuse what an older build would not understand.

    That one would say `malformed`, which the judges take for a mistake of the load.
    """
    send = gateway.send

    def send_known(command: AnyCommand, *arguments: Any, **named: Any) -> Submission:
        if NEW.since(command, NEW.version(command, OLD.highest)) > OLD.highest:
            raise UpgradeUnfinished("this build does not know the field", level=OLD.highest)
        return send(command, *arguments, **named)

    gateway.send = send_known  # type: ignore[method-assign]
