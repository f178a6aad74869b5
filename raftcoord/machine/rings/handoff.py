"""Handing over: no key of such a ring ever has two owners who both may serve it.

The rules:

- The whole ring is divided into parts. Each says who owns it, since which version without a break,
  and who may be serving it still: the `former` owner, until it acknowledged a version at or behind
  the one that took the part from it, or its session ended.
- Such a part is moving, and its owner may not serve it. Who lost a part before it was settled never
  served it and has nothing to acknowledge; so there is one former owner at most. Who gets back what
  it may be serving still has it settled at once.
- An owner is an incarnation: a member under one session, known by the version in which it first
  came. Another session under the same id is another owner, and each acknowledges for itself: who
  was replaced while it stood still must not speak for the other when it wakes.
- `since` is the fencing token: greater than that of all who owned the part before.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from raftcoord.hashring import HashRing, moved, owned
from raftcoord.machine.rings.partitions import BUCKETS, NOBODY, Part, Parts, Sheet
from raftcoord.machine.rings.records import Member
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.tables import Record, Store, Table


class Incarnation(Record, frozen=True):
    """Who came in some version of a ring.

    lost: the last version that took from it what it may be serving. released: what it lost up to
    this version it serves no more; so an acknowledgement changes one record, and not each part.
    """

    member: str
    session: int
    lost: int = 0
    released: int = 0

    @property
    def waited_for(self) -> bool:
        """Whether it has to acknowledge something."""
        return self.lost > self.released


class Followed(NamedTuple):
    """A change of a member that the parts are to follow.

    Args:
        id: the member; `was` it before, None where it comes.
        members: all of them, after the change.
        before, after: the ring's points.
        dead: it leaves because its session has ended, and serves nothing any more.
    """

    version: int
    id: str
    was: Member | None
    members: Mapping[str, Member | None]
    before: HashRing
    after: HashRing
    dead: bool


Incarnations = Mapping[tuple[str, int], Incarnation]


class Handoff:
    """The tables of parts and of incarnations.

    Attributes:
        filled: ring → a bit for each bucket that has parts.
        known: ring → member → session → the incarnation; those that left as long as they are
            waited for.
    """

    def __init__(self, ledger: Store, sessions: Sessions) -> None:
        self._ledger = ledger
        self._sessions = sessions
        self.parts: Table[tuple[str, int], Parts] = Table("parts", tuple[str, int], Parts)
        self.incarnations: Table[tuple[str, int], Incarnation] = Table(
            "incarnations", tuple[str, int], Incarnation
        )
        self.filled: dict[str, int] = {}
        self.known: dict[str, dict[str, dict[int, int | None]]] = {}

    # Reads.

    def at(self, name: str, position: bytes) -> Part:
        """The part that a position lies in."""
        part = next(self._sheet(name).behind(position))
        return _cleaned(name, self.incarnations.rows, part)

    def frozen(self, name: str) -> Callable[[str, bytes], Part]:
        """`at` as it is now, whatever changes."""
        rows, filled, known = self.parts.rows, self.filled[name], self._known(name)
        kept = {(name, at): rows[name, at] for at in range(BUCKETS) if filled >> at & 1}
        sheet = Sheet(kept, name, filled)
        return lambda _, position: _cleaned(name, known, next(sheet.behind(position)))

    def _sheet(self, name: str) -> Sheet:
        clean = partial(_cleaned, name, self.incarnations.rows)
        return Sheet(self.parts.rows, name, self.filled[name], clean)

    def _known(self, name: str) -> dict[tuple[str, int], Incarnation]:
        """The incarnations of a ring as they are now, in the order of their coming."""
        numbers = [
            born
            for sessions in self.known[name].values()
            for born in (sessions or {}).values()
            if born is not None
        ]
        return {(name, born): self.incarnations.rows[name, born] for born in sorted(numbers)}

    def waited_for(self, name: str) -> list[int]:
        """The incarnations that something of the ring waits for, in the order of their coming."""
        return [born for (_, born), known in self._known(name).items() if known.waited_for]

    def known_as(self, name: str, member: str, session: int) -> int | None:
        """The incarnation of a member under a session, which is in the ring or waited for."""
        return (self.known[name].get(member) or {}).get(session)

    def parts_of(self, name: str, born: int) -> Iterator[tuple[int, int, int, bool]]:
        """What an incarnation owns: first and last position, token, whether it is settled."""
        rows, filled = self.parts.rows, self.filled[name]
        buckets = [rows[name, number] for number in range(BUCKETS) if filled >> number & 1]
        return _owned_by(buckets, born, partial(_cleaned, name, self._known(name)))

    # Changes.

    def begin(self, name: str, width: int, version: int) -> None:
        """A ring without members begins to hand over."""
        self._ledger.set(self.filled, name, 1 << (BUCKETS - 1))
        self._ledger.set(self.known, name, {})
        whole = Part(b"\xff" * width, NOBODY, version, NOBODY, 0)
        self._ledger.put(self.parts, (name, BUCKETS - 1), (whole,))

    def end(self, name: str) -> None:
        """It does so no more; nobody is in it, and nobody waited for."""
        for number in range(BUCKETS):
            if self.filled[name] >> number & 1:
                self._ledger.delete(self.parts, (name, number))
        self._ledger.unset(self.filled, name)
        self._ledger.unset(self.known, name)

    def follow(self, name: str, change: "Followed") -> None:
        """Let the parts follow a change of a member."""
        was, now = change.was, change.members.get(change.id)
        left, came = _born(was), _born(now)
        if left == came:
            left = came = NOBODY
        if now is not None and now.session is not None and came:
            self._come(name, change.id, now.session, came)
        moves = [
            (first, last, NOBODY if owner is None else _born(change.members[owner]))
            for first, last, _, owner in moved(change.before, change.after)
        ]
        if left and came:  # another session: what the member keeps has another owner, too
            moves += [(*span, came) for span in owned(change.after, change.id)]
        self._take(name, change.version, moves, left if change.dead else NOBODY)
        if left and was is not None and was.session is not None:
            if change.dead or not self.incarnations.rows[name, left].waited_for:
                self._forget(name, left)
            else:
                self._sessions.hold(was.session, ("former", name, left))

    def _come(self, name: str, member: str, session: int, born: int) -> None:
        if self.known_as(name, member, session) == born:  # it left, and is still waited for
            self._sessions.let_go(session, ("former", name, born))
            return
        self._ledger.put(self.incarnations, (name, born), Incarnation(member, session))
        sessions = self.known[name].get(member)
        if sessions is None:
            sessions = {}
            self._ledger.set(self.known[name], member, sessions)
        self._ledger.set(sessions, session, born)

    def _forget(self, name: str, born: int) -> None:
        """An incarnation has left, and nothing waits for it any more."""
        gone = self.incarnations.rows[name, born]
        self._ledger.delete(self.incarnations, (name, born))
        self._ledger.unset(self.known[name][gone.member], gone.session)
        if not any(self.known[name][gone.member].values()):
            self._ledger.unset(self.known[name], gone.member)

    def acknowledge(self, name: str, born: int, version: int, *, present: bool) -> bool:
        """An incarnation serves nothing any more that it lost in a version or before.

        Gives whether something may have waited for that: what it lost and got back is not told
        apart.
        """
        known = self.incarnations.rows[name, born]
        if not known.waited_for or version <= known.released:
            return False
        known = replace(known, released=version)
        self._ledger.put(self.incarnations, (name, born), known)
        if not present and not known.waited_for:
            self._sessions.let_go(known.session, ("former", name, born))
            self._forget(name, born)
        return True

    def former_ended(self, name: str, born: int) -> bool:
        """The session of one who has left has ended; whether something had waited for that."""
        waited_for = self.incarnations.rows[name, born].waited_for
        self._forget(name, born)
        return waited_for

    def _take(
        self, name: str, version: int, moves: Iterable[tuple[int, int, int]], dead: int
    ) -> None:
        """Give ranges to others.

        Args:
            moves: first and last position, and the incarnation that owns them from now on.
            dead: an incarnation whose session has ended; it serves nothing any more.
        """
        sheet, losers = self._sheet(name), set()

        def taken(owner: int, part: Part) -> Part:
            now = _taken(owner, version, dead, part)
            if now.lost == version:
                losers.add(now.former)
            return now

        for first, last, owner in moves:
            sheet.change(first, last, partial(taken, owner))
        for bucket, parts in sheet.tidied():
            if parts == (self.parts.get((name, bucket)) or ()):
                continue
            if parts:
                self._ledger.put(self.parts, (name, bucket), parts)
            else:
                self._ledger.delete(self.parts, (name, bucket))
        self._ledger.set(self.filled, name, sheet.filled)
        for born in sorted(losers):
            known = self.incarnations.rows[name, born]
            # Where nothing is waited for, all that it lost before is released.
            released = known.released if known.waited_for else version - 1
            known = replace(known, lost=version, released=released)
            self._ledger.put(self.incarnations, (name, born), known)

    def rebuild(self, inside: Mapping[str, Mapping[str, Member | None]], names: list[str]) -> None:
        """Make the indexes from the tables.

        Args:
            inside: ring → its members.
            names: the rings that hand over.
        """
        self.filled = dict.fromkeys(names, 0)
        for name, bucket in self.parts.rows:
            self.filled[name] |= 1 << bucket
        self.known = {name: {} for name in names}
        for (name, born), known in self.incarnations.rows.items():
            self.known[name].setdefault(known.member, {})[known.session] = born
            if _born(inside[name].get(known.member)) != born:
                self._sessions.holdings[known.session]["former", name, born] = True


def _born(member: Member | None) -> int:
    return NOBODY if member is None or member.born is None else member.born


def _cleaned(name: str, incarnations: Incarnations, part: Part) -> Part:
    """The part without a former owner that has acknowledged its loss, or whose session ended."""
    if part.former == NOBODY:
        return part
    former = incarnations.get((name, part.former))
    if former is not None and part.lost > former.released:
        return part
    return Part(part.last, part.owner, part.since, NOBODY, 0)


def _owned_by(
    buckets: list[Parts], born: int, clean: Callable[[Part], Part]
) -> Iterator[tuple[int, int, int, bool]]:
    first = 0
    for parts in buckets:
        for part in parts:
            last = int.from_bytes(part.last)
            if part.owner == born:
                yield first, last, part.since, clean(part).former == NOBODY
            first = last + 1


def _taken(owner: int, version: int, dead: int, part: Part) -> Part:
    """The part after it went to another owner."""
    before, former, lost = part.owner, part.former, part.lost
    if before == owner:
        return part
    if former == NOBODY and before not in (NOBODY, dead):
        former, lost = before, version  # it was settled, so it may be served
    if former in (owner, dead):
        former, lost = NOBODY, 0
    return Part(part.last, owner, version, former, lost)
