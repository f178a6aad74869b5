"""Commands for sessions: leases that cover all resources of a client.

They need no permission: a session belongs to its identity and grants nothing by itself.

Source: Chubby (OSDI 2006) §2.8, sessions and keepalives.
"""

from collections.abc import Iterable
from typing import ClassVar, Final

from raftcoord.commands import refusals
from raftcoord.commands.base import Command, Meta, Need, Reply, Verb


class SessionBounds:
    """Limits on sessions, in the units of `bounds`."""

    SESSION_TTL_MIN: Final = 2_000
    SESSION_TTL: Final = 86_400_000
    HOLDINGS: Final = 1_024


class OpenSession(Command, frozen=True, tag="session.open"):
    """Command to open a session.

    Args:
        ttl: milliseconds that the session lasts without a keepalive.
        meta: metadata, visible to other clients.
    """

    ttl: int
    meta: Meta | None = None

    def needs(self) -> Iterable[Need]:
        return ()


class KeepAlive(Command, frozen=True, tag="session.keepalive"):
    """Command to renew many sessions in one entry. The reply marks unknown and expired ids."""

    priority: ClassVar[bool] = True
    ids: tuple[int | str, ...]

    def needs(self) -> Iterable[Need]:
        return ()

    def used_sessions(self) -> Iterable[tuple[int, Verb]]:
        return [(number, "admin") for number in self.ids if isinstance(number, int)]


class CloseSession(Command, frozen=True, tag="session.close"):
    """Command to end a session and release its resources.

    Errors: unknown-session.
    """

    priority: ClassVar[bool] = True
    batch_places: ClassVar[int] = 64
    id: int

    def needs(self) -> Iterable[Need]:
        return ()

    def used_sessions(self) -> Iterable[tuple[int, Verb]]:
        return ((self.id, "admin"),)


class SessionOpened(Reply, frozen=True, tag="session.opened"):
    """New session, valid for `ttl` milliseconds from this entry."""

    id: int
    ttl: int


class KeptAlive(Reply, frozen=True, tag="session.kept-alive"):
    """Result of a keepalive.

    Args:
        expires_in: remaining milliseconds per session; None if the session has ended.
        ids: the sessions, in the same order.
    """

    expires_in: tuple[int | None, ...]
    ids: tuple[int | str, ...] = ()


class SessionClosed(Reply, frozen=True, tag="session.closed"):
    """Confirmation that a session has ended and its resources are released."""

    id: int


_SENTENCES: refusals.Sentences = {
    "limit-reached:holdings": (
        "session {session} would exceed the limit of {limit} locks, waits, keys, ring members and"
        " transactions; open another session"
    ),
    "malformed:session-ttl": "the ttl of a session must be 2 to 86400 seconds",
    "session-gone": "session {session} has ended; open a new one",
    "unknown-session": "session {id} does not exist or has ended",
}
refusals.explain(_SENTENCES)
