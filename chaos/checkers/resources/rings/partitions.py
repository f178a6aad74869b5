"""Checker for rings with partitions: each version is even, and needs each of its moves.

The owners depend on all earlier changes, so the model in `model` cannot predict them. No search is
needed, though: each response names its version. The versions must increase, and all responses must
agree with the reads of their version. `handoff` and `members` check that owners never overlap.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from chaos.checkers.common.order import Observation, check_increasing
from chaos.checkers.resources.rings.dealing import (
    Dealing,
    Share,
    active_weight,
    as_partitions,
    broken_rules,
)
from chaos.checkers.violation import Violation, evidence
from chaos.history import History, Operation

DEALT = "dealt/"
"""Part of the name of every ring with partitions."""
_READS = ("ring.read", "native.ring")
_OTHERS = ("ring.put", "ring.join", "ring.leave", "ring.lookup")


def check(history: History) -> Iterator[Violation]:
    responses: dict[str, list[Operation]] = defaultdict(list)
    for item in history.of(*_READS, *_OTHERS):
        if item.ok and DEALT in item.arguments.get("ring", ""):
            responses[item.arguments["ring"]].append(item)
    for ring, of_ring in responses.items():
        yield from _check_ring(f"ring {ring}", of_ring)


def _check_ring(name: str, responses: list[Operation]) -> Iterator[Violation]:
    current = [
        Observation(item, item.answer["version"], created=bool(item.answer.get("changed")))
        for item in responses
        if "version" not in item.arguments
    ]
    yield from check_increasing("ring version", current, name)
    reads = {item.answer["version"]: item for item in responses if item.kind in _READS}
    dealings = {version: _dealing(read) for version, read in reads.items()}
    for version, dealing in sorted(dealings.items()):
        for rule, text in broken_rules(dealing, dealings.get(version - 1)):
            operations = evidence(reads.get(version - 1), reads[version])
            yield Violation(rule, f"in version {version} of {name}, {text}", operations)
    for item in responses:
        version = item.answer["version"]
        if version in dealings and not _agrees(item, dealings[version]):
            text = f"{item.kind} contradicts a read of version {version} of {name}"
            yield Violation("two contents of a version", text, evidence(item, reads[version]))


def _dealing(read: Operation) -> Dealing:
    members = {
        each["id"]: Share(
            weight=active_weight(each["weight"], each["state"]),
            session=each.get("session"),
            partitions=each.get("partitions", ()),
        )
        for each in read.answer["members"]
    }
    partitions = as_partitions(read.answer.get("partitions", 0))
    return Dealing(read.answer["version"], partitions, members)


def _agrees(item: Operation, dealing: Dealing) -> bool:
    """Return whether the version that a response names has the content that it implies."""
    arguments = item.arguments
    if item.kind in _READS:
        return _dealing(item) == dealing
    if item.kind == "ring.put":
        return as_partitions(arguments["partitions"]) == dealing.partitions
    if item.kind == "ring.lookup":
        owner = dealing.owner_of(arguments["key"])
        if owner is None:
            return not item.answer["members"]
        is_owners_session = item.answer.get("session") in (None, dealing.members[owner].session)
        return item.answer["members"] == [owner] and is_owners_session
    share = dealing.members.get(arguments["member"])
    if item.kind == "ring.leave":
        return share is None
    weight = active_weight(arguments.get("weight", 1.0), arguments.get("state", "active"))
    return share is not None and (share.weight, share.session) == (weight, arguments.get("session"))
