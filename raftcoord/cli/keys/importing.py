"""The work of `raftcoord key import`: compare a file with the cluster, then write the difference.

An import is several commits, and keeps no record of its progress. A repeat is safe because it
leaves out the keys that already have their value.
"""

import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, Literal

import click

from raftcoord.cli.keys import batches
from raftcoord.cli.keys.batches import Put
from raftcoord.cli.keys.lookups import exact_entry, find
from raftcoord.cli.keys.records import Record, counted, named
from raftcoord.cli.shared.common import warn
from raftcoord.cli.shared.prefixes import readable_prefixes
from raftcoord.client import Client, KeyEntry
from raftcoord.client.extensions import request
from raftcoord.errors import Forbidden, PreconditionFailed, RaftcoordError

Outcome = Literal["created", "replaced", "unchanged", "skipped"]
_OUTCOMES: Final[tuple[Outcome, ...]] = ("created", "replaced", "unchanged", "skipped")
_WRITES: Final = ("created", "replaced")
_CHOICES: Final = "pass --overwrite to replace existing values, or --skip-existing to keep them"


class Import:
    """One import: call `check`, then `write`.

    Args:
        overwrite: replace a key that has another value or another kind of lifetime.
        skip_existing: keep a key that has another value. Without either, that is an error.
    """

    def __init__(self, client: Client, *, overwrite: bool, skip_existing: bool) -> None:
        self._client = client
        self._overwrite = overwrite
        self._skip_existing = skip_existing
        self._writable: list[str] = []
        self._pending: list[Put] = []
        self._outcomes: dict[str, Outcome] = {}
        self._written = 0

    def check(self, puts: Sequence[Put]) -> None:
        """Decide what happens to each key. Raises Forbidden, PreconditionFailed."""
        self._writable = readable_prefixes(self._client, "keys", "write")
        allowed = tuple(self._writable)
        if denied := [put.record.key for put in puts if not put.record.key.startswith(allowed)]:
            text = (
                f"you may not write {named(denied)}: ask for a rule `write keys` with their prefix"
            )
            raise Forbidden(f"{text}. Nothing was written", reason="no-rule")
        try:
            self._pending = self._compare(puts)
        except PreconditionFailed as error:
            error.detail += ". Nothing was written"
            raise

    def write(self) -> None:
        """Write the keys that `check` has selected. After a failure, say how far the import got."""
        max_keys = batches.MAX_REPLACED if self._overwrite else batches.MAX_CREATED
        try:
            with _progress(len(self._pending)) as advance:
                for batch in batches.split(self._pending, max_keys):
                    self._write_batch(batch)
                    advance(len(batch))
        except (RaftcoordError, KeyboardInterrupt):
            # The last commit may have succeeded without a response.
            done = f"at least {self._written} of {counted(len(self._pending))}"
            advice = "repeat the command before a client changes or deletes these keys"
            warn(f"the import stopped after writing {done}; {advice}")
            raise

    def counts(self) -> dict[str, int]:
        """Return the number of keys with each outcome."""
        outcomes = list(self._outcomes.values())
        return {outcome: outcomes.count(outcome) for outcome in _OUTCOMES}

    def _write_batch(self, batch: list[Put]) -> None:
        while batch:
            body: dict[str, Any] = {"operations": [put.operation for put in batch]}
            if not self._overwrite:
                body["conditions"] = [{"key": put.record.key, "version": 0} for put in batch]
            try:
                request(self._client, "POST", "/v1/keys:commit", body, key=True)
            except PreconditionFailed:
                # A key was created since the check. Its value may be equal, for example if a killed
                # import's last commit arrived late.
                rest = self._compare(batch)
                if len(rest) == len(batch):  # it is gone again, and a retry might never end
                    raise
                batch = rest
            else:
                self._written += len(batch)
                return

    def _compare(self, puts: Sequence[Put]) -> list[Put]:
        """Note each key's outcome, and return the puts to send. Raises PreconditionFailed."""
        records = {put.record.key: put.record for put in puts}
        self._outcomes |= dict.fromkeys(records, "created")
        conflicts: list[str] = []
        other_lifetimes: list[str] = []
        for entry in self._existing(records):
            record = records[entry.key]
            is_equal = record.has_value(entry.value)
            has_lifetime = _has_lifetime_of(record, entry)
            if self._overwrite and not (is_equal and has_lifetime):
                self._outcomes[entry.key] = "replaced"
            elif is_equal:
                self._outcomes[entry.key] = "unchanged"
                if not has_lifetime:
                    other_lifetimes.append(entry.key)
            elif self._skip_existing:
                self._outcomes[entry.key] = "skipped"
            else:
                conflicts.append(entry.key)
        if conflicts:
            text = f"the cluster has another value for {named(conflicts)}; {_CHOICES}"
            raise PreconditionFailed(text, name=conflicts[0])
        if other_lifetimes:
            found = (
                f"the cluster has an equal value but another lifetime for {named(other_lifetimes)}"
            )
            warn(f"{found}; only --overwrite sets the file's lifetime")
        return [put for put in puts if self._outcomes[put.record.key] in _WRITES]

    def _existing(self, records: dict[str, Record]) -> Iterator[KeyEntry]:
        """Yield the entries of the keys that exist, with values as the file would have them."""
        # A node rejects a list that reaches beyond one rule.
        by_rule: defaultdict[str, list[str]] = defaultdict(list)
        for key in records:
            by_rule[next(filter(key.startswith, self._writable))].append(key)
        for names in by_rule.values():
            for fields in find(self._client, names):
                entry = exact_entry(fields)
                # etcd's protocol has stored the same bytes as JSON if they parse.
                if "text" in fields and records[entry.key].is_untyped:
                    entry = entry._replace(value=fields["text"].encode())
                yield entry


def _has_lifetime_of(record: Record, entry: KeyEntry) -> bool:
    """Return whether both are permanent, or both have a ttl. Its length shrinks between repeats."""
    return entry.session is None and (entry.expires_in is None) == (record.ttl is None)


@contextmanager
def _progress(total: int) -> Iterator[Callable[[int], None]]:
    """Provide a function that counts keys, for a progress bar if stderr is a terminal."""
    if not (total and sys.stderr.isatty()):
        yield lambda count: None
        return
    with click.progressbar(length=total, label="Importing", show_pos=True, file=sys.stderr) as bar:
        yield bar.update
