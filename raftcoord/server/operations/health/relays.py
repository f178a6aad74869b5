"""The relays that `raftcoord worker` reports as failing, in the session that announces it."""

from collections.abc import Iterable
from typing import NamedTuple

from raftcoord.commands import Meta
from raftcoord.machine.sessions import Session


class FailingRelays(NamedTuple):
    """The failing relays of all workers.

    Attributes:
        first: the oldest worker's session with such a relay, and the name of that one's database.
    """

    relays: int = 0
    first: tuple[Session, str] | None = None

    def plus(self, sessions: Iterable[Session]) -> "FailingRelays":
        """Return the sum of these relays and those of further live sessions."""
        count, first = self
        for session in sessions:
            if failing := failing_relays(session.meta):
                count += len(failing)
                if first is None or session.id < first[0].id:
                    first = session, failing[0]
        return FailingRelays(count, first)


def failing_relays(meta: Meta | None) -> list[str]:
    """Return the databases in a session's meta. Any client can write any meta."""
    match meta:
        case {"worker": {"failing_relays": [*databases]}}:
            return [each for each in databases if isinstance(each, str)]
    return []
