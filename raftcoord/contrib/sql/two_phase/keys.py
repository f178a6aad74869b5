"""The `key` of a transaction: one row in each database, which commits with that database's part.

An attempt inserts the rows before the user's block. A duplicate therefore waits until that attempt
has committed or rolled back in each database, also while its parts are prepared. Any committed row
proves that the key has committed, whatever the cluster still remembers.

The rows are in the table of steps. Every version of recovery deletes those after 35 days, and in
slices. docs/internals/formats.md has their format.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Final
from uuid import UUID

import msgspec

from raftcoord.client.json_values import reject_changes
from raftcoord.contrib.sql.clean_up import STEP_RETENTION
from raftcoord.contrib.sql.operations.parts import Branch, Damaged, KeyRow, Location, Receipt
from raftcoord.contrib.sql.outbox import as_stored
from raftcoord.errors import KeyReused, Malformed
from raftcoord.shared import arguments

MAX_RESULT: Final = 1 << 20
"""Bytes of a result as JSON. MySQL closes the connection if a statement exceeds a few MiB."""
_KEPT_EVERYWHERE: Final = STEP_RETENTION - timedelta(days=1)
"""Age up to which no recovery has deleted a row, even if the databases' clocks differ."""


class AlreadyCommitted(Exception):
    """Raised instead of running the block, because every database has an earlier commit of the key.

    Attributes:
        key: the transaction's key, as text.
        result: the `Begun.result` of that commit, as a JSON value.
    """

    def __init__(self, key: str, result: Any) -> None:
        super().__init__(key, result)
        self.key = key
        self.result = result

    def __str__(self) -> str:
        return f"the transaction with the key {arguments.shown(self.key)} has already committed"


class _Content(msgspec.Struct):
    """The JSON in a row.

    Attributes:
        request: the digest of the request.
        databases: the number of databases that have got this row.
    """

    request: str
    databases: int
    result: Any = None

    def encode(self) -> str:
        """Return the JSON in ASCII, which fits every encoding."""
        return json.dumps(msgspec.structs.asdict(self), separators=(",", ":"))


class Key:
    """The key of one attempt.

    Attributes:
        text: the key.
    """

    def __init__(self, key: object, request: object) -> None:
        if key is None or request is None:
            given, missing = ("request", "key") if key is None else ("key", "request")
            text = (
                f"{missing} is None, but {given} is not: pass the id that the caller repeats as"
                " `key`, and a JSON value that says who asks for what as `request`"
            )
            raise Malformed(text, field=missing, allowed="both key and request, or neither")
        is_id = isinstance(key, UUID | int) and not isinstance(key, bool)
        self.text = arguments.name("key", str(key) if is_id else key)
        if not self.text.strip():
            raise Malformed("key is empty", field="key", allowed="a text that names one request")
        self._content = _Content(request=_digest(_as_json("request", request)), databases=0)
        self._claimed: list[Branch] = []
        self._row: KeyRow

    async def claim(
        self, parts: Mapping[Branch, Location], *, cluster: str, transaction: int
    ) -> None:
        """Insert the key's row in each database. Raises AlreadyCommitted, KeyReused and Damaged."""
        # All duplicates lock in the same order, so that they cannot deadlock across databases.
        for part in sorted(parts, key=lambda part: (parts[part].database, part.gid)):
            # A second connection to one database would wait for the first one's row.
            if not any(parts[part].is_same(parts[other]) for other in self._claimed):
                self._claimed.append(part)
        self._content.databases = len(self._claimed)
        self._row = KeyRow(
            id=f"key/{_digest(self.text)}",
            cluster=cluster,
            transaction=transaction,
            content=self._content.encode(),
        )
        # Even after one database has shown a commit: the others may still have it prepared.
        receipts = [await part.claim_key(self._row) for part in self._claimed]
        if any(receipts):
            raise self._refusal(receipts)

    def _refusal(self, receipts: list[Receipt | None]) -> Exception:
        receipt = next(filter(None, receipts))
        first = _Content(**json.loads(receipt.content))
        if first.request != self._content.request:
            text = (
                f"the key {arguments.shown(self.text)} has committed with another request: use a"
                " new key for a new request, and the same `request` for each repeat"
            )
            return KeyReused(text, field="key", key=self.text)
        lacking = [part for part, found in zip(self._claimed, receipts, strict=True) if not found]
        is_incomplete = len(receipts) - len(lacking) < first.databases
        if lacking and is_incomplete and receipt.age < _KEPT_EVERYWHERE:
            return Damaged(
                f"transaction {receipt.transaction} has committed the key"
                f" {arguments.shown(self.text)}, but {lacking[0].gid.split(':', 3)[3]} lacks its"
                " part, as after a failover, a restore, or a COMMIT inside the block. Make that"
                " part's changes by hand, unless they are in a database that this call has"
                " replaced, or an operator has already made them. Then copy the row with the id"
                f" {self._row.id} to its table of steps, which ends this error"
            )
        return AlreadyCommitted(self.text, first.result)

    def store(self, result: object) -> Any:
        """Make each part store the block's result. Return it as a repeat will get it.

        Raises Malformed.
        """
        if result is None:
            return None
        reject_changes("result", result)
        text = _as_json("result", result, is_sorted=False)
        if len(text) > MAX_RESULT:
            problem = f"result has {len(text)} bytes as JSON: store an id instead"
            raise Malformed(problem, field="result", allowed=f"{MAX_RESULT} bytes")
        self._content.result = json.loads(text)
        for part in self._claimed:
            part.changed_key = self._row._replace(content=self._content.encode())
        return self._content.result


def _as_json(field: str, value: object, *, is_sorted: bool = True) -> str:
    """Return a value as JSON. With `is_sorted`, that is the same in every process."""
    try:
        stored = as_stored(value, sorts_sets=is_sorted)
    except (TypeError, ValueError, RecursionError) as error:
        raise Malformed(f"{field} is not JSON: {error}", field=field, allowed="JSON") from None
    return json.dumps(stored, sort_keys=is_sorted, separators=(",", ":"))


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
