"""Sessions and the resources that they hold.

A session's resources end in the same entry as the session. Its waits are cancelled first, so that
it is granted nothing more. Then its undecided transactions abort, its locks are released, its
ring members leave and its keys are deleted.

A session is live while the clock is below `expires`. After that it counts as ended, even before it
is collected.

A client keeps many grants alive with one session, and learns from keepalive replies which of them
were released by force. The table `revoked` records those, from feature level 2 on.

The index `holdings` lists each session's resources: grant tokens, ("wait", sequence), ("member",
ring, id), ("former", ring, version), ("transaction", id) and ("key", key). It is derived from the
other tables. Its order is arbitrary, so resources are sorted before they are ended.
"""

from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Any, Self

from msgspec.structs import replace

from raftcoord.commands import (
    CloseSession,
    Envelope,
    KeepAlive,
    KeptAlive,
    Meta,
    OpenSession,
    SessionBounds,
    SessionClosed,
    SessionOpened,
)
from raftcoord.commands.access import OPERATOR
from raftcoord.commands.refusals import refuse
from raftcoord.commands.versions import REVOKED
from raftcoord.errors import LimitReached, Malformed, SessionGone, UnknownSession
from raftcoord.machine.events import Collection, SessionEvent
from raftcoord.machine.resource import Gauge, Resource, handles
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import Record, Store, Table
from raftcoord.shared.incremental import Incremental, as_incremental

Holding = int | tuple[Any, ...]
END_FIRST = ("wait", "transaction")
"""Kinds of holdings that end before the others, which end in the order of their registration."""

SESSIONS = Collection("sessions", has_names=False)


@SESSIONS.shows(SessionEvent, "session.opened", "session.ended")
def _shown(data: SessionEvent) -> dict[str, Any]:
    return {"reason": data.reason}


class Session(Record, frozen=True):
    """Session opened by `identity`. `ttl` is in ms, `expires` in cluster time."""

    id: int
    ttl: int
    expires: int
    meta: Meta | None
    identity: str = ""


class Revoked(Record, frozen=True):
    """A grant of a live session that was released by force.

    Args:
        at: cluster time in ms.
        by: the identity that did it; empty in a cluster without credentials.
    """

    name: str
    token: int
    at: int
    by: str


class Sessions(Resource):
    """The table of sessions."""

    public_counters = ("session",)

    def __init__(self, store: Store, deadlines: Deadlines) -> None:
        self._store = store
        self._deadlines = deadlines
        self.table: Table[int, Session] = Table(
            store,
            "sessions",
            int,
            Session,
            survives_restore=True,
            ordered=True,
            cost=Cost("sessions", 520, lambda _, it: it.identity, attrgetter("meta")),
        )
        self.revoked: Table[int, tuple[Revoked, ...]] = Table(
            store,
            "revoked",
            int,
            tuple[Revoked, ...],
            survives_restore=False,
            cost=Cost("sessions", identity=lambda number, _: self.identity_of(number)),
        )
        self.holdings: dict[int, dict[Holding, bool]] = store.large_index()
        self._ends: dict[str, Callable[[list[tuple[Any, ...]]], Incremental[None]]] = {}
        self._stand_ins: set[int] = set()
        deadlines.on("session", self.expire, survives_restore=True)

    def gauges(self) -> Iterator[Gauge]:
        """See `Resource`."""
        yield Gauge("sessions", "Open sessions", len(self.table))

    def on_end(self, kind: str, end: Callable[..., Incremental[None] | None]) -> None:
        """Register the function that ends a resource of this kind when its session ends."""

        def end_each(holdings: list[tuple[Any, ...]]) -> Incremental[None]:
            for which in holdings:
                yield from as_incremental(end(*which))
                yield

        self.on_end_of_all(kind, end_each)

    def on_end_of_all(
        self, kind: str, end: Callable[[list[tuple[Any, ...]]], Incremental[None]]
    ) -> None:
        """Do the same as `on_end` for a function that takes the sorted resources together."""
        self._ends[kind] = end

    # Reads.

    def live(self, number: int) -> Session | None:
        """Return the session, or None if it is unknown or has ended."""
        session = self.table.rows.get(number)
        if session is None or session.expires <= self._store.clock:
            return None
        return session

    def get(self, number: int) -> Session:
        """Return the session. Raises UnknownSession if it is unknown or has ended."""
        session = self.live(number)
        if session is None:
            raise refuse(UnknownSession, id=number)
        return session

    def identity_of(self, number: int) -> str:
        """Return the identity that opened a session, even if the current entry has ended it."""
        session = self.table.rows.get(number) or self._store.scratch["session", number]
        return session.identity

    def ttl_of(self, number: int) -> int:
        """Return the TTL of a session in ms, even if the current entry has ended it."""
        session = self.table.rows.get(number) or self._store.scratch["session", number]
        return session.ttl

    def expires_in(self, session: Session) -> int:
        """Return the session's remaining milliseconds."""
        return max(session.expires - self._store.time, 0)

    def revoked_from(self, number: int) -> tuple[Revoked, ...] | None:
        """Return the session's grants that were released by force; None below feature level 2.

        Each is reported for two TTLs. A client that gets no reply for one TTL treats the whole
        session as lost, so lost replies cannot hide a revocation.
        """
        if self._store.level < REVOKED:
            return None
        known = self.revoked.rows.get(number)
        if not known:
            return ()
        since = self._store.time - 2 * self.table[number].ttl
        return tuple([one for one in known if one.at > since])

    def page(self, after: int | None = None, limit: int = 100) -> list[Session]:
        """Return a page of live sessions, sorted by id."""
        found: list[Session] = []
        assert self.table.order is not None
        for number in self.table.order.after(after):
            if len(found) == limit:
                break
            session = self.live(number)
            if session is not None:
                found.append(session)
        return found

    # For the other tables.

    def require(self, number: int) -> Session:
        """Return the session that a command uses. Raises SessionGone if it is not live."""
        session = self.live(number)
        if session is None:
            raise refuse(SessionGone, session=number)
        return session

    def held_by(self, number: int) -> dict[str, list[tuple[Any, ...]]]:
        """Return the resources of a live session, by kind."""
        return _by_kind(self.holdings[number])

    def check_capacity(self, number: int, more: int = 1) -> None:
        """Raise LimitReached if the session cannot hold `more` additional resources."""
        held, most = self.holdings[number], SessionBounds.HOLDINGS - more
        if len(held) > most and sum(map(bool, held.values())) > most:
            raise refuse(
                LimitReached,
                field="holdings",
                limit=SessionBounds.HOLDINGS,
                reason="holdings",
                session=number,
            )

    def add_holding(self, number: int, holding: Holding) -> None:
        """Add a resource to a live session."""
        self._store.set(self.holdings[number], holding, True)

    def remove_holding(self, number: int, holding: Holding) -> None:
        """Remove a resource from a session. Does nothing while the session is ending."""
        held = self.holdings.get(number)
        if held is not None:
            self._store.unset(held, holding)

    def revoke(self, number: int, name: str, tokens: list[int], by: str) -> None:
        """Record that grants of a live session were released by force."""
        if self.live(number) is not None and (earlier := self.revoked_from(number)) is not None:
            recent = [*earlier, *(Revoked(name, token, self._store.time, by) for token in tokens)]
            # Keep as many as a session can hold, so that no keepalive misses one.
            self._store.put(self.revoked, number, tuple(recent[-SessionBounds.HOLDINGS :]))

    # Commands.

    @handles(OpenSession)
    def open(self, command: OpenSession, envelope: Envelope) -> SessionOpened:
        """Open a session."""
        if not SessionBounds.SESSION_TTL_MIN <= command.ttl <= SessionBounds.SESSION_TTL:
            raise refuse(Malformed, field="ttl", reason="session-ttl")
        store = self._store
        number = store.next("session")
        expires = store.time + command.ttl
        session = Session(number, command.ttl, expires, command.meta, envelope.identity)
        self._add(session)
        store.emit("session.opened", str(number), SessionEvent("opened"))
        return SessionOpened(number, command.ttl)

    def _add(self, session: Session) -> None:
        self._store.put(self.table, session.id, session)
        self._store.set(self.holdings, session.id, {})
        self._deadlines.arm(("session", session.id), session.expires)

    @handles(KeepAlive)
    def keep_alive(self, command: KeepAlive, envelope: Envelope) -> KeptAlive:
        """Renew the sessions that are still live."""
        return KeptAlive(tuple(map(self._extend, command.ids)), command.ids)

    def _extend(self, number: Any) -> int | None:
        """Renew a session and return its TTL, or None if the id is not that of a live session."""
        session = self.live(number)
        if session is None:
            return None
        expires = self._store.time + session.ttl
        if expires > session.expires:
            self._store.put(self.table, number, replace(session, expires=expires))
            self._deadlines.arm(("session", number), expires)
        return session.ttl

    @handles(CloseSession)
    def close(self, command: CloseSession, envelope: Envelope) -> Incremental[SessionClosed]:
        """End a session at its client's request."""
        yield from self._end(self.get(command.id), "closed")
        return SessionClosed(command.id)

    def expire(self, number: int) -> Incremental[None]:
        """End an expired session."""
        yield from self._end(self.table.rows[number], "expired")

    def _end(self, session: Session, reason: str) -> Incremental[None]:
        store, number = self._store, session.id
        store.delete(self.table, number)
        store.scratch["session", number] = session  # its identity gets the refunds for its locks
        if self.revoked.get(number) is not None:
            store.delete(self.revoked, number)
        self._deadlines.disarm(("session", number))
        held = self.holdings[number]
        store.unset(self.holdings, number)
        store.emit("session.ended", str(number), SessionEvent(reason))
        ending = _by_kind(held)
        for kind in dict.fromkeys((*END_FIRST, *self._ends)):
            if kind in ending:
                yield from self._ends[kind](sorted(ending[kind]))

    # Restores.

    def open_stand_in(self, ttl: int, leap: int) -> int:
        """Open a session of `ttl` ms that `inherit` keeps, and return its id.

        The id is `leap` higher than the backup's, because the original cluster may have issued the
        next ones. The session is the operator's, because any caller may renew or end a session
        without an identity.
        """
        number = self._store.next("session") + leap
        self._add(Session(number, ttl, self._store.clock + ttl, None, OPERATOR))
        self._stand_ins.add(number)
        return number

    def inherit(self, ancestor: str, leap: int, certain: Self) -> None:
        """Drop all sessions of the backup. The other resources have dropped their holdings."""
        for number in sorted(self.table.rows.keys() - self._stand_ins):
            self._store.delete(self.table, number)
            self._deadlines.disarm(("session", number))

    def rebuild(self) -> None:
        """List the sessions in `holdings`. The resources that were added later fill it."""
        self.holdings.update((number, {}) for number in self.table.rows)


def _by_kind(held: dict[Holding, bool]) -> dict[str, list[tuple[Any, ...]]]:
    found: dict[str, list[tuple[Any, ...]]] = {}
    for holding, there in held.items():
        if not there:
            continue
        if isinstance(holding, int):
            found.setdefault("grant", []).append((holding,))
        else:
            found.setdefault(holding[0], []).append(holding[1:])
    return found
