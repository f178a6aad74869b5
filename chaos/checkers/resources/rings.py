"""Checker for rings: one content per version, increasing versions, no lost changes.

Unlike the linearizability search, it covers rings that were explicitly created or deleted
(including those with handoff) and rings that do not start at version 1.

A member's state in a version follows from its last change up to that version, or from any earlier
request with an unknown outcome.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field

from chaos.checkers.common.lifetimes import Lifetime, lost, session_lifetimes
from chaos.checkers.common.order import Observation, decreases, repeats
from chaos.checkers.common.responses import ring_members, session_of, version_of
from chaos.checkers.linear.ring_points import owners
from chaos.checkers.violation import Violation, evidence
from chaos.history import History, Operation

VIRTUAL_NODES = 128
"""The default; reads report any other value."""
_KINDS = ("ring.put", "ring.delete", "ring.join", "ring.leave", "ring.read", "ring.lookup")
Content = dict[str, float]
"""Weight of each member."""
OUT = None
"""Stands for the weight of a member that is not in the ring."""


@dataclass(slots=True)
class Changes:
    """Requested changes of one ring member.

    Args:
        claims: acknowledged changes, as (version, weight, operation).
        unacked: changes with an unknown outcome, as (operation, weight).
        sessions: sessions that it joined with; it leaves when they end.
    """

    claims: list[tuple[int, float | None, Operation]] = field(default_factory=list)
    unacked: list[tuple[Operation, float | None]] = field(default_factory=list)
    sessions: list[int] = field(default_factory=list)


@dataclass(slots=True)
class Ring:
    """Operations on one ring. `recreated` is true if a deletion may have removed its members."""

    name: str
    changes: dict[str, Changes] = field(default_factory=dict)
    reads: list[tuple[Operation, int, Content]] = field(default_factory=list)
    versions: list[Observation] = field(default_factory=list)
    lookups: list[tuple[Operation, int, list[str]]] = field(default_factory=list)
    recreated: bool = False


def rings_of(history: History) -> dict[str, Ring]:
    """Group the ring operations by ring."""
    rings: dict[str, Ring] = {}
    for item in history.of(*_KINDS):
        ring = rings.setdefault(str(item.arguments["ring"]), Ring(str(item.arguments["ring"])))
        version = version_of(item) if item.ok else None
        if version is not None:
            created = item.answer.get("changed") is True
            ring.versions.append(Observation(item, version, created))
        if item.kind == "ring.delete":
            ring.recreated |= item.may_have_run
        elif item.kind in ("ring.join", "ring.leave"):
            _changed(ring, item, version)
        elif version is not None and item.kind == "ring.read":
            content = ring_members(item.answer)
            if content is not None:
                ring.reads.append((item, version, content))
        elif version is not None and item.kind == "ring.lookup":
            ring.lookups.append((item, version, list(item.answer.get("members") or ())))
    return rings


def _changed(ring: Ring, item: Operation, version: int | None) -> None:
    changes = ring.changes.setdefault(str(item.arguments["member"]), Changes())
    into = float(item.arguments.get("weight", 1)) if item.kind == "ring.join" else OUT
    if version is not None:
        changes.claims.append((version, into, item))
    elif item.outcome == "unknown":
        changes.unacked.append((item, into))
    session = session_of(item)
    if item.kind == "ring.join" and item.may_have_run and session is not None:
        changes.sessions.append(session)


def check(history: History) -> Iterator[Violation]:
    sessions = session_lifetimes(history)
    for ring in rings_of(history).values():
        yield from _versions(ring)
        yield from _one_content(ring)
        if ring.recreated:
            continue
        yield from _changes_stay(ring)
        yield from _changes_once(ring)
        yield from _with_their_session(ring, sessions)


def _versions(ring: Ring) -> Iterator[Violation]:
    for first, second in repeats(ring.versions):
        text = f"two changes of ring {ring.name} made version {first.number}"
        yield Violation("version repeated", text, evidence(first.operation, second.operation))
    for earlier, later in decreases(ring.versions):
        if not (earlier.created and later.created and earlier.number == later.number):
            text = f"ring {ring.name} was at version {later.number} after {earlier.number}"
            yield Violation("versions decrease", text, evidence(earlier.operation, later.operation))


def _one_content(ring: Ring) -> Iterator[Violation]:
    contents: dict[int, tuple[Operation, Content]] = {}
    for item, version, content in ring.reads:
        first, expected = contents.setdefault(version, (item, content))
        if content != expected:
            differ = sorted(
                name for name in {*content, *expected} if content.get(name) != expected.get(name)
            )
            text = f"version {version} of ring {ring.name} has two contents: {', '.join(differ)}"
            yield Violation("two contents of a version", text, evidence(first, item))
    for item, version, members in ring.lookups:
        if version not in contents:
            continue
        first, content = contents[version]
        key, count = str(item.arguments["key"]), int(item.arguments.get("n", 1))
        nodes = int(first.answer.get("virtual_nodes", VIRTUAL_NODES))
        expected_members = owners(content.items(), nodes, key, count)
        if members != expected_members:
            text = (
                f"key {key} of ring {ring.name} belongs to {members} in version {version};"
                f" its members imply {expected_members}"
            )
            yield Violation("wrong lookup", text, evidence(first, item))


def _changes_stay(ring: Ring) -> Iterator[Violation]:
    """Check that each read reflects all acknowledged changes up to its version."""
    claims = sorted(
        (
            (version, member, into, item)
            for member, changes in ring.changes.items()
            for version, into, item in changes.claims
        ),
        key=lambda claim: claim[0],
    )
    expected: Content = {}
    last: dict[str, Operation] = {}
    reported: set[str] = set()
    at = 0
    for item, version, content in sorted(ring.reads, key=lambda read: read[1]):
        while at < len(claims) and claims[at][0] <= version:
            _, member, into, claim = claims[at]
            last[member] = claim
            if into is OUT:
                expected.pop(member, None)
            else:
                expected[member] = into
            at += 1
        if content == expected:
            continue
        for member in sorted(dict(content.items() ^ expected.items())):
            shows, should = content.get(member, OUT), expected.get(member, OUT)
            changes = ring.changes.get(member)
            if changes is not None and shows is OUT and changes.sessions:
                # The member left with its session and does not return by itself.
                del expected[member]
            elif member not in reported and not _explained(changes, shows, item):
                reported.add(member)
                yield _lost_change(ring, version, member, shows, should, last.get(member), item)


def _explained(changes: Changes | None, shows: float | None, item: Operation) -> bool:
    """Return whether a change with an unknown outcome can explain the weight."""
    if changes is None:
        return False
    return any(sent.begin <= item.end and shows == into for sent, into in changes.unacked)


def _lost_change(
    ring: Ring,
    version: int,
    member: str,
    shows: float | None,
    should: float | None,
    claim: Operation | None,
    item: Operation,
) -> Violation:
    if member not in ring.changes:
        text = f"version {version} of ring {ring.name} has {member}, which never joined"
        return Violation("member from nowhere", text, evidence(item))
    text = (
        f"version {version} of ring {ring.name} shows {member} {_describe(shows)}, it should be"
        f" {_describe(should)}"
    )
    return Violation("ring change lost", text, evidence(claim, item))


def _changes_once(ring: Ring) -> Iterator[Violation]:
    """Check that a member's first join reports a change; otherwise it ran twice."""
    for member, changes in ring.changes.items():
        requests = [item for _, _, item in changes.claims] + [item for item, _ in changes.unacked]
        for _, into, item in changes.claims:
            if into is OUT or item.answer.get("changed") is not False:
                continue
            if not any(other is not item and other.begin <= item.end for other in requests):
                text = f"{member} joined ring {ring.name} for the first time without changing it"
                yield Violation("executed twice", text, evidence(item))


def _describe(weight: float | None) -> str:
    return "outside" if weight is OUT else f"inside with weight {weight:g}"


def _with_their_session(ring: Ring, sessions: dict[int, Lifetime]) -> Iterator[Violation]:
    """Check that a member stays exactly as long as its session."""
    showing: dict[str, list[Operation]] = defaultdict(list)
    for item, _, content in ring.reads:
        for member in content:
            showing[member].append(item)
    begins = [item.begin for item, _, _ in ring.reads]
    for member, changes in ring.changes.items():
        joins = [claim for claim in changes.claims if claim[1] is not OUT]
        if len(joins) != 1 or len(changes.sessions) != 1 or changes.unacked:
            continue
        session = sessions.get(changes.sessions[0])
        if session is None:
            continue
        join = joins[0][2]
        leaves = [claim[2] for claim in changes.claims if claim[1] is OUT]
        alive = [join, *showing[member]]
        lifetime = Lifetime(f"member {member} of ring {ring.name}", alive, leaves[:], leaves[:])
        lifetime.parent = session
        # Closing removes members at once; after expiry they stay until collected.
        lifetime.gone += [item for item in session.gone if item.kind == "session.close" and item.ok]
        first, stop = bisect_left(begins, lifetime.first()), bisect_right(begins, lifetime.last())
        lifetime.gone += [
            item for item, _, content in ring.reads[first:stop] if member not in content
        ]
        for item in lost(lifetime):
            before, last = lifetime.witness()
            text = f"{lifetime.name} did not last exactly as long as session {changes.sessions[0]}"
            yield Violation("member not bound to its session", text, evidence(before, item, last))
            break


_CREATES = frozenset(("ring.put", "ring.join"))
_READS = frozenset(("ring.read", "ring.lookup"))


def check_recreated(history: History) -> Iterator[Violation]:
    """Check creation, deletion and settings of explicitly managed rings.

    A recreated ring continues above all versions of the deleted one, so an older version after a
    deletion is stale data.
    """
    rings: dict[str, list[Operation]] = defaultdict(list)
    for item in history.of("ring.delete", "ring.leave", *_CREATES, *_READS):
        rings[str(item.arguments["ring"])].append(item)
    for name, items in rings.items():
        if any(item.kind in ("ring.put", "ring.delete") for item in items):
            yield from _stays_deleted(name, items)
            yield from _stays_created(name, items)
            yield from _settings(name, items)


def _stays_deleted(name: str, items: list[Operation]) -> Iterator[Violation]:
    """Check that operations after a deletion only see higher versions."""
    deletes = [item for item in items if item.kind == "ring.delete" and item.ok]
    for delete in deletes:
        last = version_of(delete) or 0
        for item in items:
            version = version_of(item) if item.ok else None
            if item.begin > delete.end and version is not None and version <= last:
                text = f"ring {name} was deleted at version {last}, and is seen at {version} later"
                yield Violation("deleted ring seen", text, evidence(delete, item))
                break


def _stays_created(name: str, items: list[Operation]) -> Iterator[Violation]:
    """Check that a ring exists until it may have been deleted."""
    deletes = [item for item in items if item.kind == "ring.delete" and item.may_have_run]
    missed = [item for item in items if item.slug == "unknown-ring"]
    for created in items:
        if created.kind not in _CREATES or not created.ok:
            continue
        for item in missed:
            if item.begin <= created.end:
                continue
            if not any(
                delete is not item
                and delete.begin < item.end
                and (delete.outcome == "unknown" or delete.end > created.begin)
                for delete in deletes
            ):
                text = f"ring {name} was created and never deleted, but is missing"
                yield Violation("ring lost", text, evidence(created, item))
                return


def _settings(name: str, items: list[Operation]) -> Iterator[Violation]:
    """Check that the version created by a put has the requested settings."""
    puts = {
        version_of(item): item
        for item in items
        if item.kind == "ring.put" and item.ok and item.answer.get("changed") is True
    }
    for item in items:
        put = puts.get(version_of(item)) if item.kind == "ring.read" and item.ok else None
        if put is None:
            continue
        wanted, has = put.arguments.get("virtual_nodes"), item.answer.get("virtual_nodes")
        if wanted is not None and has != wanted:
            text = f"ring {name} has {has} virtual nodes instead of the requested {wanted}"
            yield Violation("wrong ring settings", text, evidence(put, item))
