"""Handoff: at most one member of a ring may serve a key at a time.

- The ring is divided into segments. Each records its owner, the version since which that owner
  has had it, and a `former` owner that may still be serving it. The former owner is cleared when
  its session ends, or when it acknowledges the version that took the segment or a later one.
- A segment with a former owner is moving, and its new owner may not serve it. A member that loses
  a moving segment never served it and need not acknowledge, so there is at most one former owner.
  A segment that returns to its former owner is settled immediately.
- An owner is an incarnation: a member id with one session, identified by the version in which it
  joined. Each incarnation acknowledges separately, so a process that was replaced during a pause
  cannot acknowledge for its replacement.
- `since` is the fencing token. It is greater than that of all earlier owners of the segment.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import product
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from raftcoord.commands.versions import PARTITION_GUARDS
from raftcoord.hashring import HashRing, moved_incrementally, owned
from raftcoord.hashring.partitions import PartitionRing
from raftcoord.machine.rings.former_tokens import FormerTokens, Loss
from raftcoord.machine.rings.records import Member
from raftcoord.machine.rings.segments import (
    BUCKETS,
    NO_OWNER,
    Segment,
    SegmentEditor,
    Segments,
)
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.tables import Record, Store, Table
from raftcoord.shared.incremental import Incremental


class Incarnation(Record, frozen=True):
    """A member id with one session.

    Args:
        lost: last version that took a segment that the member may be serving.
        released: the member has stopped serving all segments lost up to this version. An
            acknowledgement thus changes one record instead of every segment.
    """

    member: str
    session: int
    lost: int = 0
    released: int = 0

    @property
    def waited_for(self) -> bool:
        """Whether an acknowledgement is outstanding."""
        return self.lost > self.released


class MemberChange(NamedTuple):
    """Change of a member that must be applied to the segments.

    Args:
        id: the member's id; None if only the names of the ring's partitions change.
        was: its previous record; None if it is joining.
        members: all members after the change.
        before: the ring's points before the change.
        after: the ring's points after the change.
        dead: the member's session has ended, so it has stopped serving.
    """

    version: int
    id: str | None
    was: Member | None
    members: Mapping[str, Member | None]
    before: HashRing
    after: HashRing
    dead: bool


Incarnations = Mapping[tuple[str, int], Incarnation]


class _Released(dict[int, float]):
    """Incarnation → its `released`, looked up on first use. Infinite if it has been deleted."""

    def __init__(self, name: str, incarnations: Incarnations) -> None:
        self._name = name
        self._incarnations = incarnations

    def __missing__(self, born: int) -> float:
        known = self._incarnations.get((self._name, born))
        released = self[born] = inf if known is None else known.released
        return released


class Handoff:
    """Tables of segments and incarnations.

    Args:
        payer: returns the identity that is charged for a ring.

    Attributes:
        filled: ring → bitmap of the non-empty buckets.
        known: ring → member → session → incarnation. Includes departed members until they
            acknowledge.
        on_session_end: receives the ring and the session when an incarnation ends with its session.
    """

    def __init__(self, store: Store, sessions: Sessions, payer: Callable[[str], str]) -> None:
        self._store = store
        self._sessions = sessions
        cost = partial(
            Cost, "rings", owner=lambda key, _: key[0], identity=lambda key, _: payer(key[0])
        )
        self.parts: Table[tuple[str, int], Segments] = Table(
            store,
            "parts",
            tuple[str, int],
            Segments,
            survives_restore=True,
            cost=cost(200, extra=lambda it: 300 * len(it)),
        )
        self.incarnations: Table[tuple[str, int], Incarnation] = Table(
            store,
            "incarnations",
            tuple[str, int],
            Incarnation,
            survives_restore=True,
            cost=cost(300),
        )
        self.former_tokens = FormerTokens(store, payer)
        self.filled: dict[str, int] = {}
        self.known: dict[str, dict[str, dict[int, int | None]]] = {}
        self.on_session_end: Callable[[str, int], None] = lambda name, session: None

    # Reads.

    def at(self, name: str, position: bytes) -> Segment:
        """Return the segment that contains a position."""
        return self._editor(name).cleaned_at(position)

    def accepts(self, name: str, position: bytes, token: int) -> bool:
        """Return whether the member that got this token for a position may still be serving it."""
        part = self.at(name, position)
        born = part.former or part.owner
        server = self.incarnations.get((name, born))
        if server is None or self._sessions.live(server.session) is None:
            return False
        if part.former == NO_OWNER and part.since == token:
            return True
        # A settled segment may have returned to a member whose earlier task is still ending.
        return self.former_tokens.has(name, born, position, token)

    def frozen(self, name: str) -> SegmentEditor:
        """Return a copy of the ring's current segments, unaffected by later changes."""
        rows = self.parts.rows
        kept = {key: parts for key in product((name,), range(BUCKETS)) if (parts := rows.get(key))}
        return SegmentEditor(kept, name, self.filled[name], _Released(name, self._known(name)))

    def _editor(self, name: str) -> SegmentEditor:
        released = _Released(name, self.incarnations.rows)
        return SegmentEditor(self.parts.rows, name, self.filled[name], released)

    def _known(self, name: str) -> dict[tuple[str, int], Incarnation]:
        """Return a copy of the ring's incarnations, in the order of joining."""
        numbers = [
            born
            for sessions in self.known[name].values()
            for born in (sessions or {}).values()
            if born is not None
        ]
        return {(name, born): self.incarnations.rows[name, born] for born in sorted(numbers)}

    def waited_for(self, name: str) -> list[int]:
        """Return the incarnations that owe an acknowledgement, in the order of joining."""
        return [born for (_, born), known in self._known(name).items() if known.waited_for]

    def known_as(self, name: str, member: str, session: int) -> int | None:
        """Return the incarnation, if it is in the ring or owes an acknowledgement."""
        return (self.known[name].get(member) or {}).get(session)

    # Changes.

    def begin(self, name: str, width: int, version: int) -> None:
        """Enable handoff for an empty ring."""
        self._store.set(self.filled, name, 1 << (BUCKETS - 1))
        self._store.set(self.known, name, {})
        whole = Segment(b"\xff" * width, NO_OWNER, version, NO_OWNER, 0)
        self._store.put(self.parts, (name, BUCKETS - 1), (whole,))

    def wait_for(self, name: str, member: str, session: int, version: int) -> None:
        """Let all keys of a ring that has just begun wait for a member that left in `version`."""
        born = version
        self._add_incarnation(name, member, session, born)
        known = Incarnation(member, session, lost=version, released=version - 1)
        self._store.put(self.incarnations, (name, born), known)
        self._sessions.add_holding(session, ("former", name, born))
        (whole,) = self.parts.rows[name, BUCKETS - 1]
        whole = replace(whole, former=born, lost=version)
        self._store.put(self.parts, (name, BUCKETS - 1), (whole,))

    def end(self, name: str) -> None:
        """Disable handoff for an empty ring without outstanding acknowledgements."""
        for number in range(BUCKETS):
            if self.filled[name] >> number & 1:
                self._store.delete(self.parts, (name, number))
        self._store.unset(self.filled, name)
        self._store.unset(self.known, name)

    def follow(self, name: str, change: MemberChange) -> Incremental[None]:
        """Apply a change of a member to the segments."""
        was = change.was
        now = None if change.id is None else change.members.get(change.id)
        left, came = _born(was), _born(now)
        if left == came:
            left = came = NO_OWNER
        if change.id is not None and now is not None and now.session is not None and came:
            self._add_incarnation(name, change.id, now.session, came)
        moves = []
        for move in moved_incrementally(change.before, change.after):
            if move is None:
                yield
            else:
                owner = None if move.after is None else change.members[move.after]
                moves.append((move.first, move.last, _born(owner)))
        # With a new session, the ranges that the member keeps change their owner too.
        if change.id is not None and left and came:
            moves += [(*span, came) for span in owned(change.after, change.id)]
        dead = left if change.dead else NO_OWNER
        if self._store.level >= PARTITION_GUARDS and isinstance(change.before, PartitionRing):
            yield from self._keep_tokens(name, change.version, moves, dead)
        yield from self._reassign(name, change.version, moves, dead)
        if left and was is not None and was.session is not None:
            if change.dead:
                self.on_session_end(name, was.session)
            if change.dead or not self.incarnations.rows[name, left].waited_for:
                self._forget(name, left)
            else:
                self._sessions.add_holding(was.session, ("former", name, left))

    def _keep_tokens(
        self, name: str, version: int, moves: Iterable[tuple[int, int, int]], dead: int
    ) -> Incremental[None]:
        """Record the tokens of the settled segments that `_reassign` will take from a member."""
        editor = self._editor(name)
        losses: defaultdict[int, list[Loss]] = defaultdict(list)
        for start, end, owner in moves:
            for first, last, part in editor.within(start, end):
                if part.former == NO_OWNER and part.owner not in (NO_OWNER, owner, dead):
                    losses[part.owner].append(Loss(first, last, part.since, version))
            yield
        for born in sorted(losses):
            self.former_tokens.add(name, born, losses[born])

    def _add_incarnation(self, name: str, member: str, session: int, born: int) -> None:
        if self.known_as(name, member, session) == born:  # it rejoins before acknowledging
            self._sessions.remove_holding(session, ("former", name, born))
            return
        self._store.put(self.incarnations, (name, born), Incarnation(member, session))
        sessions = self.known[name].get(member)
        if sessions is None:
            sessions = {}
            self._store.set(self.known[name], member, sessions)
        self._store.set(sessions, session, born)

    def _forget(self, name: str, born: int) -> None:
        """Delete an incarnation that has left and owes no acknowledgement."""
        gone = self.incarnations.rows[name, born]
        self._store.delete(self.incarnations, (name, born))
        self.former_tokens.forget(name, born)
        self._store.unset(self.known[name][gone.member], gone.session)
        if not any(self.known[name][gone.member].values()):
            self._store.unset(self.known[name], gone.member)

    def acknowledge(self, name: str, born: int, version: int, *, present: bool) -> bool:
        """Record that an incarnation has stopped serving the segments lost up to `version`.

        Returns whether that may have settled a segment. The result can be a false positive if the
        member lost a segment and got it back.
        """
        known = self.incarnations.rows[name, born]
        if not known.waited_for or version <= known.released:
            return False
        known = replace(known, released=version)
        self._store.put(self.incarnations, (name, born), known)
        self.former_tokens.release(name, born, version)
        if not present and not known.waited_for:
            self._sessions.remove_holding(known.session, ("former", name, born))
            self._forget(name, born)
        return True

    def former_ended(self, name: str, born: int) -> bool:
        """Drop a departed member when its session ends. Return whether it blocked a handoff."""
        known = self.incarnations.rows[name, born]
        self.on_session_end(name, known.session)
        self._forget(name, born)
        return known.waited_for

    def _reassign(
        self, name: str, version: int, moves: Iterable[tuple[int, int, int]], dead: int
    ) -> Incremental[None]:
        """Assign ranges to new owners.

        Args:
            moves: (first position, last position, new owner).
            dead: an incarnation that has stopped serving because its session ended.
        """
        editor, losers = self._editor(name), set()

        def taken(owner: int, part: Segment) -> Segment:
            now = _with_owner(owner, version, dead, part)
            if now.lost == version:
                losers.add(now.former)
            return now

        for first, last, owner in moves:
            yield from editor.change(first, last, partial(taken, owner))
        for bucket, parts in editor.merged_buckets():
            if parts == (self.parts.get((name, bucket)) or ()):
                continue
            if parts:
                self._store.put(self.parts, (name, bucket), parts)
            else:
                self._store.delete(self.parts, (name, bucket))
            yield
        self._store.set(self.filled, name, editor.filled)
        for born in sorted(losers):
            known = self.incarnations.rows[name, born]
            # With no acknowledgement outstanding, all earlier losses count as released.
            released = known.released if known.waited_for else version - 1
            known = replace(known, lost=version, released=released)
            self._store.put(self.incarnations, (name, born), known)

    def rebuild(self, inside: Mapping[str, Mapping[str, Member | None]], names: list[str]) -> None:
        """Rebuild the indexes from the tables.

        Args:
            inside: ring → its members.
            names: the rings that use handoff.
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
    return NO_OWNER if member is None or member.born is None else member.born


def _with_owner(owner: int, version: int, dead: int, part: Segment) -> Segment:
    """Return the segment with a new owner."""
    before, former, lost = part.owner, part.former, part.lost
    if before == owner:
        return part
    if former == NO_OWNER and before not in (NO_OWNER, dead):
        former, lost = before, version  # it was settled, so the old owner may be serving it
    if former in (owner, dead):
        former, lost = NO_OWNER, 0
    return Segment(part.last, owner, version, former, lost)
