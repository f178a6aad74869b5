"""The handoff rings of a restored or recovered cluster.

A restore deletes the members of these rings, but cannot tell them. Like the holders in
`locks.restored`, they may serve their keys for one more lease. The whole ring therefore waits for a
*stand-in*: a member that has left without acknowledging. Its session has the longest TTL of the
ring's members, and an id that no client of the original cluster knows, so no client renews it.

One stand-in per member would open some ranges sooner, but only according to the data. The original
cluster may since have moved any range to the member with the longest TTL.

A recovery also applies entries that may be uncommitted. If one of them ends a member's session, the
original cluster may have discarded it and renewed the session instead, so that TTL counts too.
"""

from typing import Final

from raftcoord.commands.versions import CLOSED_RINGS
from raftcoord.machine.rings.handoff import Handoff
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.tables import Store

STAND_IN: Final = "before-restore"
"""Member id under which operators see the stand-in."""


class RestoredRings:
    """Conversion of the members of a backup's handoff rings into one stand-in per ring."""

    def __init__(self, store: Store, sessions: Sessions, handoff: Handoff) -> None:
        self._store = store
        self._sessions = sessions
        self._handoff = handoff
        self._longest_ttl: dict[str, int] = {}

    def doubt_later_entries(self) -> None:
        """Remember the members whose sessions end from now on."""
        self._handoff.on_session_end = self._note

    def _note(self, name: str, session: int) -> None:
        ttl = self._sessions.ttl_of(session)
        self._longest_ttl[name] = max(ttl, self._longest_ttl.get(name, 0))

    def drop_incarnations(self) -> None:
        """Delete the incarnations of all rings, and remember their TTLs."""
        for (name, born), known in list(self._handoff.incarnations.rows.items()):
            self._note(name, known.session)
            self._store.delete(self._handoff.incarnations, (name, born))
            self._handoff.former_tokens.forget(name, born)

    def close(self, name: str, version: int, leap: int) -> None:
        """Let an emptied handoff ring wait for its stand-in, if it had members.

        Args:
            version: the ring's first version in the new cluster.
            leap: as for `Resource.inherit`.
        """
        if name in self._longest_ttl and self._store.level >= CLOSED_RINGS:
            session = self._sessions.open_stand_in(self._longest_ttl[name], leap)
            self._handoff.wait_for(name, STAND_IN, session, version)
