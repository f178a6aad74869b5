"""The effect of a write on a state of the keys."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, NamedTuple

from chaos.checkers.resources.keys.timeline import Changes, Row, State
from chaos.history import Operation

WRITES = ("key.put", "key.delete", "keys.commit")


class Effect(NamedTuple):
    """The changes of a write, and the body of its response."""

    changes: Changes
    answer: dict[str, Any]


def without_retries(writes: list[Operation]) -> Iterator[Operation]:
    """Merge the attempts that share an idempotency key into one write, from its first request on.

    It has the outcome of the first acknowledged attempt, or else of one that may have run.
    """
    groups: dict[str, list[Operation]] = {}
    for item in writes:
        groups.setdefault(item.arguments.get("idempotency_key", item.id), []).append(item)
    for attempts in groups.values():
        decisive = max(attempts, key=lambda item: (item.ok, item.may_have_run))
        yield replace(decisive, begin=attempts[0].begin)


def steps_of(write: Operation) -> list[dict[str, Any]]:
    """Return the operations of a write, in the form of a commit."""
    if write.kind == "keys.commit":
        return list(write.arguments["operations"])
    return [{**write.arguments, "op": write.kind.removeprefix("key.")}]


def execute(write: Operation, state: State, version: int) -> Effect | str:
    """Return the effect of a write on the state at a version, or the slug of its rejection.

    Guards and sessions are taken to be valid.
    """
    given, rows = write.arguments, dict(state)
    conditions = given.get("conditions", [])
    if "if_version" in given:
        conditions = [{"key": given["key"], "version": given["if_version"]}]
    if not all(_holds(condition, state.get(condition["key"])) for condition in conditions):
        return "precondition-failed"
    changes: Changes = []
    results: list[dict[str, int]] = []
    more = False
    for step in steps_of(write):
        if step["op"] in ("put", "add"):
            row = _written(step, rows.get(step["key"]), version + 1)
            if row is None:
                return "not-a-counter"
            rows[step["key"]] = row
            changes.append((step["key"], row))
            results.append({"value": row.value} if step["op"] == "add" else {})
            continue
        found = sorted(key for key in rows if _deletes(step, key))
        deleted = found[: step.get("limit")]
        more |= deleted != found
        changes += [(key, None) for key in deleted]
        rows = {key: row for key, row in rows.items() if key not in deleted}
        results.append({"deleted": len(deleted)})
    answer = {"results": results, "more": more}
    if write.kind != "keys.commit":
        answer = {"key": given["key"], **results[0]}
    return Effect(changes, {**answer, "version": version + bool(changes)})


def _holds(condition: dict[str, Any], row: Row | None) -> bool:
    if "exists" in condition:
        return bool(condition["exists"]) == (row is not None)
    return bool(condition["version"] == (0 if row is None else row.version))


def _written(step: dict[str, Any], old: Row | None, version: int) -> Row | None:
    """Return a key's state after a put or an addition; None if it is not a counter."""
    old = old or Row(0, version, version, None, False)
    if step["op"] == "put":
        return Row(step["value"], version, old.created, step.get("session"), "ttl" in step)
    if not isinstance(old.value, int):
        return None
    return old._replace(value=old.value + step["amount"], version=version)


def _deletes(step: dict[str, Any], key: str) -> bool:
    return key.startswith(step["prefix"]) if "prefix" in step else bool(key == step["key"])
