"""Model of a ring: settings, weighted members and a version that every change increments.

A put or the first join creates the ring, above the versions of all deleted rings. When a session
ends, its members leave spontaneously in one log entry, each incrementing the version.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from chaos.checkers.common.cache import per_history
from chaos.checkers.common.responses import NATIVE, is_stale
from chaos.checkers.counters import FRESH
from chaos.checkers.linear import Objects
from chaos.checkers.linear.model import Model, Results
from chaos.checkers.resources.rings.partitions import DEALT
from chaos.checkers.resources.rings.points import owners
from chaos.checkers.resources.sessions import session_ends
from chaos.history import FOREVER, History, Operation

RESTORED = "restored"
"""Key in `History.run`; true if the cluster may have begun with empty rings from a backup."""
_KINDS = ("ring.put", "ring.delete", "ring.join", "ring.leave", "ring.read", "ring.lookup")


class Member(NamedTuple):
    """A member as reported by a read."""

    id: str
    weight: float
    session: int | None


class Settings(NamedTuple):
    """The settings of a ring with the default hash, with their defaults."""

    virtual_nodes: int = 128
    replicas: int = 1
    handoff: bool = False


class Ring(NamedTuple):
    """State of a ring.

    Args:
        version: for a deleted ring, its last version.
        settings: None if the ring does not exist.
        exact: false while `version` is a lower bound. Deletions of other rings raise the first
            version, so only a response reveals it.
    """

    version: int
    settings: Settings | None = None
    members: frozenset[Member] = frozenset()
    exact: bool = True


def rings(history: History) -> Objects[Ring]:
    """Yield each ring, except those with partitions and those of the client library.

    A listing is a read of every ring.
    """
    requests: dict[str, list[Operation]] = defaultdict(list)
    for item in (item for item in history.of(*_KINDS, "rings.list") if not is_stale(item)):
        if item.kind != "rings.list":
            requests[item.arguments["ring"]].append(item)
        for listed in item.answer.get("rings", ()):
            requests[listed["name"]].append(replace(item, kind="ring.read", answer=listed))
    for name, of_ring in requests.items():
        if NATIVE not in name and DEALT not in name:
            yield f"ring {name}", RingModel(of_ring, history), of_ring


@per_history
def _begin_at_one(history: History) -> bool:
    """Return whether every ring's first version is 1, because no ring was ever deleted."""
    return bool(history.run.get(FRESH)) and not any(history.of("ring.put", "ring.delete"))


class RingModel(Model[Ring]):
    """The model of the ring with these requests."""

    initial = Ring(0)
    rejections = frozenset(("unknown-ring",))

    def __init__(self, requests: list[Operation], history: History) -> None:
        self._sessions = session_ends(history)
        self._is_restored = bool(history.run.get(RESTORED))
        self._begins_at_one = _begin_at_one(history)
        self._is_deleted = any(it.kind == "ring.delete" and it.may_have_run for it in requests)
        self._members_read = {
            item.id: frozenset(
                Member(each["id"], each["weight"], each.get("session"))
                for each in item.answer["members"]
            )
            for item in requests
            if item.kind == "ring.read" and item.ok and "members" in item.answer
        }

    def execute(self, state: Ring, item: Operation) -> Results[Ring]:
        if state.settings is None and item.kind not in ("ring.put", "ring.join"):
            yield state, "unknown-ring"
        elif item.kind in ("ring.read", "ring.lookup"):
            yield state, None
        elif item.kind == "ring.delete":
            yield Ring(state.version, exact=state.exact), None
        else:
            after = _changed(state, item)
            if state.settings is None:
                after = after._replace(exact=self._begins_at_one)
            if item.answer.get("changed") in (None, after is not state):
                yield after, None

    def observe(self, state: Ring, item: Operation) -> Ring | None:
        if not item.ok:
            return state
        version = item.answer["version"]
        if not state.exact and version >= state.version:
            state = state._replace(version=version, exact=True)
        return state if version == state.version and self._has_content(state, item) else None

    def _has_content(self, ring: Ring, item: Operation) -> bool:
        """Return whether the members and settings explain a read or lookup."""
        if ring.settings is None or "members" not in item.answer:
            return True
        nodes = ring.settings.virtual_nodes
        if item.kind == "ring.lookup":
            weights = ((member.id, member.weight) for member in ring.members)
            count = item.arguments.get("n", ring.settings.replicas)
            found = owners(weights, nodes, item.arguments["key"], count)
            return bool(found == item.answer["members"])
        if (ring.members, nodes) != (self._members_read[item.id], item.answer["virtual_nodes"]):
            return False
        # A session's members leave in the log entry that closes it.
        return all(item.begin <= self._sessions.closed(each.session) for each in ring.members)

    def spontaneous(self, state: Ring) -> Iterable[tuple[int, Ring]]:
        if self._is_restored and state == self.initial:
            yield 0, Ring(1, Settings(), exact=False)
        for session in sorted({member.session or 0 for member in state.members} - {0}):
            rest = frozenset(member for member in state.members if member.session != session)
            version = state.version + len(state.members) - len(rest)
            yield self._sessions.earliest(session), state._replace(version=version, members=rest)

    def describe(self, state: Ring) -> str:
        if state.settings is None:
            return f"deleted at version {state.version}" if state.version else "absent"
        members = ", ".join(sorted(f"{each.id} ({each.weight:g})" for each in state.members))
        return (
            f"version {state.version}{'' if state.exact else ' or higher'} with"
            f" {state.settings.virtual_nodes} virtual nodes and {members or 'no members'}"
        )

    def level(self, state: Ring) -> int:
        return state.version

    def limit(self, item: Operation) -> int:
        return int(item.answer["version"]) if item.ok else FOREVER

    def goal(self, item: Operation) -> Callable[[Ring], bool] | None:
        members = self._members_read.get(item.id)
        return None if members is None else partial(self._can_reach, self.limit(item), members)

    def _can_reach(self, version: int, members: frozenset[Member], ring: Ring) -> bool:
        """Return whether the ring can reach these members. Only a deletion changes several."""
        different = () if self._is_deleted else {member.id for member in ring.members ^ members}
        return len(different) <= version - ring.version

    def equivalence(self, item: Operation) -> Hashable:
        return item.kind, repr(item.arguments)


def _changed(ring: Ring, item: Operation) -> Ring:
    """Return the ring after a put, join or leave; the same object if nothing changes."""
    arguments, settings, members = item.arguments, ring.settings or Settings(), ring.members
    if item.kind == "ring.put":
        settings = Settings(**{key: arguments[key] for key in Settings._fields if key in arguments})
    else:
        name = arguments["member"]
        members = frozenset(member for member in members if member.id != name)
        if item.kind == "ring.join":
            members |= {Member(name, float(arguments.get("weight", 1)), arguments.get("session"))}
    if (settings, members) == (ring.settings, ring.members):
        return ring
    return Ring(ring.version + 1, settings, members, ring.exact)
