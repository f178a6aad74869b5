"""The previous and the new build of the server, for rolling upgrades.

Both run the same code and differ only in the highest feature level they support. The new build
treats a session's `meta` as a field introduced by its last level, so the log must not contain that
field until every member is upgraded.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from raftcoord.commands import LEVELS, AnyCommand, Change, Levels, OpenSession
from raftcoord.errors import UpgradeUnfinished

if TYPE_CHECKING:
    from raftcoord.server.gateway.gateway import Gateway, Sent

OLD = Levels(*LEVELS.steps[: LEVELS.lowest_served])
NEW = Levels(*LEVELS.steps[:-1], {**LEVELS.steps[-1], "session.open": Change(2, ("meta",))})

TOO_OLD = "upgrade this node"
"""Part of the exit message of a node that does not support the log's level."""

ORDINARY = OpenSession(5_000)
ADVANCED = OpenSession(5_000, {"host": "a"})
"""A command that only the new build supports."""


def reject_new_commands(gateway: Gateway, level: int) -> None:
    """Make a gateway reject commands that an old build does not support.

    A real old build would respond with `malformed`, which the checkers treat as a workload bug.
    """
    send = gateway.send

    def send_known(command: AnyCommand, *arguments: Any, **named: Any) -> Sent | None:
        if NEW.since(command, NEW.version(command, level)) > level:
            raise UpgradeUnfinished("this build does not know the field", level=level)
        return send(command, *arguments, **named)

    gateway.send = send_known  # type: ignore[method-assign]
