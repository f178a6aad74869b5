"""Rings that are deleted and made again: what is deleted is gone, what is made is there.

A ring that is made again goes on above every version that a deleted one had. So whoever is shown an
older version behind the delete is shown what is gone. That versions never fall otherwise, and that
each has one content, is `rings`' business.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from chaos.checkers.common.responses import version_of
from chaos.checkers.violation import Violation, evidence
from chaos.history import History, Operation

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
