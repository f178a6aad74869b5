"""Elections: who leads, who led last, and what was proclaimed.

The rules:

- Who holds the election's lock leads, and the grant's token is the token of the term. So this
  table decides nothing: after every command and every expiry it `follow`s the locks that changed
  hands, within the same unit.
- A value stays until another takes its place, through any number of leaders, so that the next one
  knows how far the last one came. A campaign may bring one, which is set as it is elected.
- Where a leader follows another in one entry, nobody is told that there was none.
- An election without a leader is remembered for `bounds.ELECTION_MEMORY`; of more than
  `bounds.ELECTIONS` such, those go first that have been without one for the longest.
"""

from itertools import islice
from typing import Any

from msgspec import Struct

from raftcoord.commands import Envelope, Meta, Proclaimed, ProclaimValue, ReleaseLock, bounds
from raftcoord.commands.elections import LOCK
from raftcoord.machine.events import Elected, LockReleased, Vacant, ValueProclaimed
from raftcoord.machine.locks.grants import HolderView
from raftcoord.machine.locks.locks import Locks
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import Record, Store, Table

FORGOTTEN = "forgotten"
"""The counter of the last vacancy that had to make room."""


class Term(Record, frozen=True):
    """Somebody's time as the leader; `began` and `ended` in cluster time, `ended` is None while
    it goes on."""

    token: int
    session: int | None
    owner: str
    meta: Meta | None
    began: int
    ended: int | None


class Value(Record, frozen=True):
    """What was proclaimed, in the term of which token, and when by cluster time."""

    value: Any
    token: int
    at: int


class Election(Record, frozen=True):
    """An election with its latest term. vacancy: its number among those without a leader; 0 while
    somebody leads."""

    term: Term
    value: Value | None
    vacancy: int


class TermView(Struct, frozen=True, gc=False):
    """A term as callers see it; durations in ms. expires_in: None where it is over."""

    owner: str
    session: int | None
    token: int
    meta: Meta | None
    elected_ago: int
    ended_ago: int | None
    expires_in: int | None


class ElectionView(Struct, frozen=True, gc=False):
    """An election as callers see it.

    leader: None while nobody leads. last: who led last, while nobody leads. value_token: the term
    in which the value was proclaimed; value_ago: how many ms ago. queue: how many campaign.
    """

    name: str
    leader: TermView | None
    last: TermView | None
    value: Any
    value_token: int | None
    value_ago: int | None
    queue: int


class Elections:
    """The table of elections that somebody leads or led not long ago."""

    def __init__(self, ledger: Store, deadlines: Deadlines, locks: Locks) -> None:
        self._ledger = ledger
        self._deadlines = deadlines
        self._locks = locks
        self.table: Table[str, Election] = Table("elections", str, Election, ordered=True)
        self.vacancies: Table[int, str] = Table("vacancies", int, str, ordered=True)

    # Reads.

    def get(self, name: str) -> ElectionView:
        """The election; one that was never held has no leader, no last one and no value."""
        lock = self._locks.get(LOCK + name)
        record = self.table.get(name)
        if record is None:
            return ElectionView(name, None, None, None, None, None, lock.queue)
        now, term, said = self._ledger.time, record.term, record.value
        # A lease that is over counts as gone, also where it was not collected yet.
        holder = next((item for item in lock.holders if item.token == term.token), None)
        over = None if holder is not None else now - (now if term.ended is None else term.ended)
        view = TermView(
            term.owner,
            term.session,
            term.token,
            term.meta,
            now - term.began,
            over,
            None if holder is None else holder.expires_in,
        )
        return ElectionView(
            name,
            None if holder is None else view,
            view if holder is None else None,
            None if said is None else said.value,
            None if said is None else said.token,
            None if said is None else now - said.at,
            lock.queue,
        )

    def page(
        self, prefix: str = "", after: str | None = None, limit: int = 100
    ) -> list[ElectionView]:
        """Elections by name: of this prefix, behind `after`."""
        return [self.get(name) for name in islice(self.table.named(prefix, after), limit)]

    # Commands.

    def proclaim(self, command: ProclaimValue, envelope: Envelope) -> Proclaimed:
        """Set the value, as the leader."""
        name, token = command.name, command.token
        grant = ReleaseLock(LOCK + name, command.owner, token, command.session)
        self._locks.require_holder(grant, envelope)
        record = self.table.rows[name]
        value = None if command.value is None else Value(command.value, token, self._ledger.time)
        self._ledger.put(self.table, name, Election(record.term, value, record.vacancy))
        self._ledger.emit("election.proclaimed", name, ValueProclaimed(token, command.value))
        return Proclaimed(name, token)

    # What follows from the locks, and what becomes due.

    def follow(self, before: int) -> None:
        """See who leads now, where the lock of an election changed hands; before: how many events
        the entry had then."""
        events = self._ledger.events
        if len(events) == before:
            return
        why: dict[str, str] = {}
        for kind, key, data in events[before:]:
            if key[:1] == LOCK and kind in ("lock.granted", "lock.released"):
                why[key] = data.reason if isinstance(data, LockReleased) else ""
        for lock, reason in why.items():
            self._settle(lock[1:], reason)

    def forget(self, name: str) -> None:
        """Nobody has led for so long that the election is forgotten."""
        record = self.table.rows[name]
        self._ledger.delete(self.table, name)
        self._fill(name, record)

    def end_all(self, reason: str) -> None:
        """Nobody leads any more; what the leaders proclaimed stays."""
        for name, record in list(self.table.rows.items()):
            if record.term.ended is None:
                self._vacate(name, record, reason)

    # The parts.

    def _settle(self, name: str, reason: str) -> None:
        holders = self._locks.get(LOCK + name).holders
        record = self.table.get(name)
        if not holders:
            if record is not None and record.term.ended is None:
                self._vacate(name, record, reason)
        elif record is None or record.term.token != holders[0].token:
            self._elect(name, record, holders[0])

    def _elect(self, name: str, record: Election | None, holder: HolderView) -> None:
        ledger, brought = self._ledger, holder.meta or {}
        meta, token = brought.get("meta"), holder.token
        term = Term(token, holder.session, holder.owner, meta, ledger.time, None)
        value = None if record is None else record.value
        if "value" in brought:
            value = Value(brought["value"], token, ledger.time)
        if record is not None and record.vacancy:
            self._fill(name, record)
        ledger.put(self.table, name, Election(term, value, 0))
        said = None if value is None else value.value
        ledger.emit("election.elected", name, Elected(token, term.session, term.owner, meta, said))

    def _vacate(self, name: str, record: Election, reason: str) -> None:
        ledger, term = self._ledger, record.term
        if len(self.vacancies) >= bounds.ELECTIONS:
            self._forget_oldest()
        number = ledger.next("vacancy")
        ended = Term(term.token, term.session, term.owner, term.meta, term.began, ledger.time)
        ledger.put(self.vacancies, number, name)
        ledger.put(self.table, name, Election(ended, record.value, number))
        self._deadlines.arm(("election", name), ledger.time + bounds.ELECTION_MEMORY)
        ledger.emit("election.vacant", name, Vacant(term.token, reason))

    def _fill(self, name: str, record: Election) -> None:
        """The election is none without a leader any more."""
        self._ledger.delete(self.vacancies, record.vacancy)
        self._deadlines.disarm(("election", name))

    def _forget_oldest(self) -> None:
        # All numbers up to the last one forgotten are gone. A session can end a thousand terms in
        # one entry, and what that deletes is in the order until it is sealed.
        ledger, order = self._ledger, self.vacancies.order
        assert order is not None
        for number in order.after(ledger.counters.get(FORGOTTEN)):
            name = self.vacancies.get(number)
            if name is not None:
                self.forget(name)
                ledger.set(ledger.counters, FORGOTTEN, number)
                return
