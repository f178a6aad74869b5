"""Model of a ring: weighted members and a version that every change increments.

When a session ends, its members leave spontaneously in one log entry, each incrementing the
version. The first join creates the ring.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import NamedTuple

from chaos.checkers.common.lifetimes import SessionEnds, session_ends
from chaos.checkers.common.responses import NATIVE, ring_members, session_of, version_of
from chaos.checkers.linear.ring_points import owners
from chaos.checkers.linear.steps import Model, Step
from chaos.history import FOREVER, History, Operation

VIRTUAL_NODES = 128
"""The default; reads report any other value."""


class Member(NamedTuple):
    """A member as reported by a read."""

    id: str
    weight: float
    session: int | None


class Ring(NamedTuple):
    """State of a ring; version 0 means that it does not exist."""

    version: int
    members: frozenset[Member] = frozenset()


States = tuple[Ring, ...]
IMPOSSIBLE: States = ()
ABSENT = Ring(0)
Transition = Callable[[Ring], States]


def version(ring: Ring) -> int:
    """Return the model's level: versions never decrease."""
    return ring.version


def spontaneous(sessions: SessionEnds, ring: Ring) -> Iterable[tuple[int, Ring]]:
    """Yield the state after each session's end."""
    for session in {member.session for member in ring.members if member.session is not None}:
        rest = frozenset(member for member in ring.members if member.session != session)
        left = len(ring.members) - len(rest)
        yield sessions.earliest(session), Ring(ring.version + left, rest)


def describe(ring: Ring) -> str:
    if ring.version == 0:
        return "absent"
    members = ", ".join(
        f"{member.id} ({member.weight:g})" for member in sorted(ring.members, key=lambda it: it.id)
    )
    return f"at version {ring.version} with {members or 'no members'}"


def _joined(member: Member, ring: Ring) -> Ring:
    others = (other for other in ring.members if other.id != member.id)
    return Ring(ring.version + 1, frozenset((member, *others)))


def _left(name: str, ring: Ring) -> Ring:
    return Ring(ring.version + 1, frozenset(other for other in ring.members if other.id != name))


def _is_in(name: str, ring: Ring) -> bool:
    return any(member.id == name for member in ring.members)


def join(member: Member, reported: int, changed: bool | None, ring: Ring) -> States:
    """Apply a join, possibly a no-op, that returned version `reported`."""
    if member in ring.members:
        return (ring,) if changed is not True and ring.version == reported else IMPOSSIBLE
    after = _joined(member, ring)
    return (after,) if changed is not False and after.version == reported else IMPOSSIBLE


def leave(name: str, reported: int, changed: bool | None, ring: Ring) -> States:
    """Apply a leave, possibly a no-op, that returned version `reported`."""
    if ring.version == 0:
        return IMPOSSIBLE
    if not _is_in(name, ring):
        return (ring,) if changed is not True and ring.version == reported else IMPOSSIBLE
    after = _left(name, ring)
    return (after,) if changed is not False and after.version == reported else IMPOSSIBLE


def may_join(member: Member, ring: Ring) -> States:
    """Apply a join with an unknown outcome."""
    return IMPOSSIBLE if member in ring.members else (_joined(member, ring),)


def may_leave(name: str, ring: Ring) -> States:
    """Apply a leave with an unknown outcome."""
    return (_left(name, ring),) if _is_in(name, ring) else IMPOSSIBLE


def shown(reported: int, members: frozenset[Member], ring: Ring) -> States:
    """Require this version and these members."""
    return (ring,) if (ring.version, ring.members) == (reported, members) else IMPOSSIBLE


def can_reach(reported: int, members: frozenset[Member], ring: Ring) -> bool:
    """Return whether the ring can reach these members, changing one member per version."""
    if ring.version > reported:
        return False
    different = ring.members ^ members
    if len(different) <= reported - ring.version:
        return True
    return len({member.id for member in different}) <= reported - ring.version


def at_version(reported: int, ring: Ring) -> States:
    """Require this version."""
    return (ring,) if ring.version == reported else IMPOSSIBLE


def looked_up(
    reported: int, nodes: int, key: str, count: int, found: tuple[str, ...], ring: Ring
) -> States:
    """Require this version and lookup result."""
    if ring.version != reported:
        return IMPOSSIBLE
    content = ((member.id, member.weight) for member in ring.members)
    return (ring,) if owners(content, nodes, key, count) == list(found) else IMPOSSIBLE


def absent(ring: Ring) -> States:
    """Require that the ring does not exist."""
    return (ring,) if ring.version == 0 else IMPOSSIBLE


def never(ring: Ring) -> States:
    """Reject a response that is impossible in any state."""
    return IMPOSSIBLE


# Reading the history.


def objects_of(history: History) -> Iterator[tuple[str, Model[Ring], list[Step[Ring]]]]:
    """Yield the name, model and steps of each ring."""
    converter = _Converter(history)
    steps: dict[str, list[Step[Ring]]] = defaultdict(list)
    for item in history.operations:
        if item.kind == "rings.list" and item.ok:
            for listed in item.answer.get("rings") or ():
                reported = int(listed["version"])
                step = Step(item, partial(at_version, reported), read=True, limit=reported)
                steps[str(listed["name"])].append(step)
        read = _CONVERTERS.get(item.kind)
        if read is not None and item.outcome != "never-sent":
            created = read(converter, item)
            if created is not None:
                steps[str(item.arguments["ring"])].append(created)
    model = Model(ABSENT, partial(spontaneous, converter.sessions), version, describe)
    remade = _remade(history)
    for name, of_ring in steps.items():
        if NATIVE in name or name in remade or (remade and name not in converter.from_the_first):
            continue
        yield f"ring {name}", model, of_ring


def _remade(history: History) -> frozenset[str]:
    """Return the rings that were explicitly created or deleted, which the model does not cover.

    It also misses rings created after a deletion, which do not start at version 1.
    `chaos.checkers.resources.rings` checks both.
    """
    named = history.of("ring.put", "ring.delete")
    return frozenset(str(item.arguments["ring"]) for item in named if item.may_have_run)


class _Converter:
    """Converter from operations to steps; an operation that reveals nothing gives None."""

    def __init__(self, history: History) -> None:
        self.sessions = session_ends(history)
        self._nodes: dict[str, int] = {}
        self.from_the_first = {
            str(item.arguments["ring"])
            for item in history.of("ring.join", "ring.read", "ring.lookup")
            if item.ok and version_of(item) == 1
        }
        for item in history.of("ring.read"):
            if item.ok and "virtual_nodes" in item.answer:
                self._nodes[str(item.arguments["ring"])] = int(item.answer["virtual_nodes"])

    def join(self, item: Operation) -> Step[Ring] | None:
        session = session_of(item)
        weight = float(item.arguments.get("weight", 1))
        member = Member(str(item.arguments["member"]), weight, session)
        if item.outcome == "unknown":
            return Step(item, partial(may_join, member), optional=True, equivalence=member)
        reported = version_of(item)
        if not item.ok or reported is None:
            return None
        late = self.sessions.gone(session) < item.begin
        transition: Transition = (
            never if late else partial(join, member, reported, item.answer.get("changed"))
        )
        return Step(item, transition, limit=reported)

    def leave(self, item: Operation) -> Step[Ring] | None:
        name, reported = str(item.arguments["member"]), version_of(item)
        if item.outcome == "unknown":
            return Step(item, partial(may_leave, name), optional=True, equivalence=name)
        if item.slug == "unknown-ring":
            return Step(item, absent)
        if not item.ok or reported is None:
            return None
        return Step(
            item, partial(leave, name, reported, item.answer.get("changed")), limit=reported
        )

    def read(self, item: Operation) -> Step[Ring] | None:
        if item.slug == "unknown-ring":
            return Step(item, absent, read=True)
        content, reported = ring_members(item.answer), version_of(item)
        if not item.ok or content is None or reported is None:
            return None
        sessions = {
            str(entry["id"]): entry.get("session")
            for entry in item.answer["members"]
            if isinstance(entry, dict) and "id" in entry
        }
        closed = min(map(self.sessions.closed, sessions.values()), default=FOREVER)
        if closed < item.begin:
            # A session's members leave in the log entry that closes it.
            return Step(item, never, read=True, limit=reported)
        members = frozenset(
            Member(name, weight, sessions.get(name)) for name, weight in content.items()
        )
        reachable = partial(can_reach, reported, members)
        return Step(
            item, partial(shown, reported, members), read=True, limit=reported, reachable=reachable
        )

    def lookup(self, item: Operation) -> Step[Ring] | None:
        if item.slug == "unknown-ring":
            return Step(item, absent, read=True)
        reported, found = version_of(item), item.answer.get("members")
        if not item.ok or reported is None or not isinstance(found, list):
            return None
        nodes = self._nodes.get(str(item.arguments["ring"]), VIRTUAL_NODES)
        key, count = str(item.arguments["key"]), int(item.arguments.get("n", 1))
        transition: Transition = partial(looked_up, reported, nodes, key, count, tuple(found))
        return Step(item, transition, read=True, limit=reported)


_CONVERTERS: dict[str, Callable[[_Converter, Operation], Step[Ring] | None]] = {
    "ring.join": _Converter.join,
    "ring.leave": _Converter.leave,
    "ring.read": _Converter.read,
    "ring.lookup": _Converter.lookup,
}
