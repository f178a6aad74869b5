"""Translates operations at etcd's routes into the native ones with the same meaning.

It supports the forms that `chaos.workloads.etcd` sends. A watch message claims to be complete up to
its `header.revision`, because clients resume from there.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import groupby
from typing import Any

from chaos.checkers.resources.keys.writes import WRITES, steps_of
from chaos.history import Operation

ETCD = ("etcd.put", "etcd.range", "etcd.txn", "etcd.watch")
Fields = dict[str, Any]


def as_native(operations: list[Operation]) -> Iterator[Operation]:
    """Yield the operations on keys, with those of etcd translated."""
    steps = (step for item in operations if item.kind in WRITES for step in steps_of(item))
    translator = _Translator({step["value"] for step in steps if "ttl" in step})
    for item in operations:
        if item.kind == "etcd.put":
            yield translator.put(item)
        elif item.kind == "etcd.range":
            yield translator.range(item)
        elif item.kind == "etcd.txn":
            yield from translator.txn(item)
        elif item.kind == "etcd.watch":
            yield translator.watch(item)
        else:
            yield item


def _revision(message: Fields) -> int:
    return int(message["header"]["revision"])


def _message(event: str, version: int, data: Fields | None = None) -> Fields:
    return {"event": event, "id": f"etcd:{version}", "data": data}


class _Translator:
    """Translator of each kind of operation.

    Args:
        expiring: the values that were put with a TTL, which etcd's routes do not show.
    """

    def __init__(self, expiring: set[str]) -> None:
        self._expiring = expiring

    def put(self, item: Operation) -> Operation:
        answer = (
            {"key": item.arguments["key"], "version": _revision(item.answer)} if item.ok else {}
        )
        return replace(item, kind="key.put", answer=answer)

    def range(self, item: Operation) -> Operation:
        """Return a list, whose version is exact. A single key must not be a prefix of others."""
        given = item.arguments
        entries = [self._entry(one) for one in item.answer.get("kvs", ())]
        arguments, page = {"prefix": given["key"], "limit": given.get("limit", 1)}, {}
        if "revision" in given:
            arguments["version"] = given["revision"]
        if item.ok:
            page = {
                "version": given.get("revision", _revision(item.answer)),
                "keys": entries,
                "next": entries[-1]["key"] if item.answer.get("more") else None,
            }
        return replace(item, kind="keys.list", arguments=arguments, answer=page)

    def txn(self, item: Operation) -> Iterator[Operation]:
        """Yield a commit. If a comparison fails, it is rejected, and the ranges follow as reads."""
        given, responses = item.arguments, item.answer.get("responses", ())
        conditions = [
            {"key": one["key"], "version": one["mod_revision"]} for one in given["compare"]
        ]
        steps = [
            {"op": "put" if name == "request_put" else "delete", **fields}
            for request in given["success"]
            for name, fields in request.items()
        ]
        arguments = {"conditions": conditions, "operations": steps}
        commit = replace(item, kind="keys.commit", arguments=arguments, answer={})
        if not item.ok:
            yield commit
        elif item.answer.get("succeeded"):
            deletions = (one.get("response_delete_range") for one in responses)
            results = [
                {} if one is None else {"deleted": one.get("deleted", 0)} for one in deletions
            ]
            answer = {"results": results, "more": False, "version": _revision(item.answer)}
            yield replace(commit, answer=answer)
        else:
            yield replace(commit, outcome="refused", slug="precondition-failed")
            for request, response in zip(given["failure"], responses, strict=True):
                asked, found = request["request_range"], response["response_range"]
                yield self.range(replace(item, arguments=asked, answer=found))

    def watch(self, item: Operation) -> Operation:
        since = item.arguments["start_revision"] - 1
        messages = [_message("start", since)]
        for message in item.answer.get("messages", ()):
            if message.get("created") or message.get("canceled"):
                continue
            events = message.get("events", ())
            for version, group in groupby(events, lambda event: event["kv"]["mod_revision"]):
                changes = [self._entry(one["kv"], one.get("type") == "DELETE") for one in group]
                messages.append(_message("", version, {"changes": changes}))
            messages.append(_message("progress", _revision(message)))
        arguments = {"prefix": item.arguments["key"], "last_event_id": f"etcd:{since}"}
        answer = {"messages": messages} if item.ok else {}
        return replace(item, kind="keys.watch", arguments=arguments, answer=answer)

    def _entry(self, shown: Fields, is_deleted: bool = False) -> Fields:
        if is_deleted:
            return {"key": shown["key"], "deleted": True}
        return {
            "key": shown["key"],
            "value": shown["value"],
            "version": shown["mod_revision"],
            "created": shown["create_revision"],
            "session": shown.get("lease"),
            **({"expires_in": None} if shown["value"] in self._expiring else {}),
        }
