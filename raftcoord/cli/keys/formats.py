"""The files of `raftcoord key export`, `consul kv export` and `etcdctl get -w json`.

Each is one JSON document, so a file that was cut off does not parse. Entries of raftcoord and
Consul must not have unknown fields: otherwise a misspelled `ttl` would make a key permanent, and
the text values of `key list --json` would pass for Consul's base64.
"""

import json
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from typing import Any, Final, NamedTuple, NoReturn

import click
from msgspec import UNSET, Struct, ValidationError, convert

from raftcoord.cli.keys.batches import Put
from raftcoord.cli.keys.records import MAX_NAMED, Record, named
from raftcoord.cli.keys.values import from_bytes
from raftcoord.cli.shared.common import warn
from raftcoord.errors import Malformed
from raftcoord.shared import inputs

FORMAT: Final = "raftcoord-keys-1"
_SOURCES: Final = "`raftcoord key export`, `consul kv export` or `etcdctl get -w json`"


class _Entry(Struct, forbid_unknown_fields=True):
    """An entry of `key export`. Like the HTTP API, it has either `value`, or `data` for bytes."""

    key: str
    value: Any = UNSET
    data: bytes | None = None
    ttl: float | None = None
    ephemeral: bool = False


class _Export(Struct):
    """The output of `key export`. Its `prefix` and `version` only inform the operator."""

    keys: list[Any]


class _ConsulEntry(Struct, forbid_unknown_fields=True):
    """An entry of `consul kv export`; see Consul's command/kv/impexp. `flags` identifies it."""

    key: str
    flags: int
    value: bytes | None
    namespace: str = ""
    partition: str = ""


class _EtcdEntry(Struct):
    """etcd's mvccpb.KeyValue. Its JSON omits empty fields."""

    key: bytes
    value: bytes | None = None
    lease: int = 0


class _EtcdRange(Struct, forbid_unknown_fields=True):
    """etcd's RangeResponse. The responses of other commands have a `header` too."""

    header: Any
    kvs: list[Any] = []
    more: bool = False
    count: int = 0


class _Rounded(Exception):
    """A JSON number that would be stored with another value; see `_float_or_rounded`."""


class Contents(NamedTuple):
    """A checked file.

    Attributes:
        puts: the keys to import, each once.
        skipped: number of the other keys.
        notes: warnings about what the import leaves out.
    """

    puts: list[Put]
    skipped: int
    notes: list[str]


def render(records: Sequence[Record], *, prefix: str, version: int) -> Iterator[bytes]:
    """Yield the parts of an export. Each key has one line, for `diff` and `grep`.

    It is ASCII, because Windows PowerShell's `>` would decode UTF-8 with a legacy code page.
    """
    head = f'"format": "{FORMAT}", "prefix": {json.dumps(prefix)}, "version": {version}'
    yield f'{{{head}, "keys": ['.encode()
    for number, record in enumerate(records):
        fields: dict[str, Any] = {"key": record.key}
        if isinstance(record.value, bytes):
            fields["data"] = b64encode(record.value).decode()
        else:
            fields["value"] = record.value
        if record.ttl is not None:
            fields["ttl"] = record.ttl
        if record.ephemeral:
            fields["ephemeral"] = True
        yield (b",\n" if number else b"\n") + json.dumps(fields).encode()
    yield b"\n]}\n"


def parse(
    data: bytes, *, form: str | None, ephemeral_ttl: float | None, all_empty: bool
) -> Contents:
    """Check a whole file, and name its first invalid entries on stderr. Raises Malformed.

    Args:
        form: the option `--as`; None if it was not given.
        ephemeral_ttl: seconds for which to import ephemeral keys; None to skip them.
        all_empty: accept a file of etcdctl that has no value.
    """
    reader = _Reader(form, ephemeral_ttl, all_empty=all_empty)
    try:
        entries, read = reader.recognize(_load(data))
    except ValidationError as error:
        raise _rejected(f"the file is not the output of {_SOURCES}: {error}") from None
    invalid = 0
    for number, entry in enumerate(entries, 1):
        try:
            _require_exact(entry)
            read(entry)
        except (ValidationError, Malformed, click.UsageError, UnicodeError, _Rounded) as error:
            invalid += 1
            if invalid <= MAX_NAMED:
                warn(f"entry {number}{reader.label(entry)}: {error}")
    if invalid:
        raise _rejected(f"invalid entries: {invalid} of {len(entries)}; correct or remove them")
    return reader.contents()


def _load(data: bytes) -> Any:
    try:
        text = inputs.decode(data)
        if not text.strip():
            raise _rejected("the file is empty; the command that was to write it may have failed")
        # Unlike msgspec, it names the line of an error.
        return json.loads(text, parse_float=_float_or_rounded)
    except (ValueError, RecursionError) as error:
        problem = f"the file is incomplete or not JSON ({error})"
        raise _rejected(f"{problem}; expected the output of {_SOURCES}") from None


def _require_exact(parsed: Any) -> None:
    """Raise the first _Rounded in a value that was parsed with `_float_or_rounded`."""

    def reject(number: _Rounded) -> NoReturn:
        raise number

    json.dumps(parsed, default=reject)


def _float_or_rounded(text: str) -> float | _Rounded:
    """Return a float that prints as the same number. Its spelling may differ: 19.90 is 19.9.

    Otherwise the error takes the number's place, because only a later step knows its entry.
    """
    number = float(text)
    with suppress(InvalidOperation):  # the exponent is too large even for a Decimal
        if Decimal(text) == Decimal(repr(number)):
            return number
    return _Rounded(f"the number {text:.100} would be rounded to {number!r}")


def _rejected(problem: str) -> Malformed:
    return Malformed(f"{problem}. Nothing was written", field="file")


class _Reader:
    """Collector of the entries of one file. For the arguments, see `parse`."""

    def __init__(self, form: str | None, ephemeral_ttl: float | None, *, all_empty: bool) -> None:
        self._form = form
        self._all_empty = all_empty
        self._ephemeral_ttl = ephemeral_ttl
        self._has_base64_names = False
        self._puts: dict[str, Put] = {}
        self._ephemeral: list[str] = []
        self._folders: list[str] = []
        self._flagged: list[str] = []
        self._kept_as_text: list[str] = []

    def recognize(self, document: Any) -> tuple[list[Any], Callable[[Any], None]]:
        """Return a file's entries, and the method that reads one.

        Raises:
            Malformed, ValidationError: the file as a whole cannot be imported.
        """
        if isinstance(document, list):
            return document, self._read_consul
        if isinstance(document, dict) and "header" in document:
            self._has_base64_names = True
            return self._whole_range(convert(document, _EtcdRange)), self._read_etcd
        if not (isinstance(document, dict) and "format" in document):
            raise _rejected(f"the file is not the output of {_SOURCES}")
        if document["format"] != FORMAT:
            found = f"the file has the format {document['format']!r:.60}"
            raise _rejected(f"{found}, but this release reads only {FORMAT!r}")
        if self._form is not None:
            raise _rejected("the values of `key export` keep their types, so omit --as")
        return convert(document, _Export).keys, self._read_export

    def _whole_range(self, found: _EtcdRange) -> list[Any]:
        if found.more or (found.count and not found.kvs):
            part = f"the file has only {len(found.kvs)} of etcd's {found.count} keys"
            raise _rejected(f"{part}; run `etcdctl get` without --limit and --count-only")
        lacks_values = all(isinstance(entry, dict) and "value" not in entry for entry in found.kvs)
        if found.kvs and lacks_values and not self._all_empty:
            raise _rejected(
                "the file has no values; run `etcdctl get` without --keys-only, or pass"
                " --all-empty if all values are really empty"
            )
        return found.kvs

    def _read_export(self, fields: Any) -> None:
        entry = convert(fields, _Entry)
        if (entry.value is UNSET) == (entry.data is None):
            raise Malformed("it needs either `value` or `data`", field="value")
        value = entry.value if entry.data is None else entry.data
        self._add(Record(entry.key, value, ttl=entry.ttl, ephemeral=entry.ephemeral))

    def _read_consul(self, fields: Any) -> None:
        try:
            entry = convert(fields, _ConsulEntry)
        except ValidationError as error:
            raise ValidationError(f"it is not an entry of `consul kv export`: {error}") from None
        if entry.key.endswith("/") and not entry.value:
            self._folders.append(entry.key)
            return
        if entry.flags:
            self._flagged.append(entry.key)
        self._add(self._foreign(entry.key, entry.value or b""))

    def _read_etcd(self, fields: Any) -> None:
        entry = convert(fields, _EtcdEntry)
        key = entry.key.decode(errors="surrogateescape")  # `Put.of` rejects it unless it is UTF-8
        if entry.lease and self._ephemeral_ttl is None:
            self._ephemeral.append(key)  # even if its value does not suit --as, like a lock's
        else:
            record = self._foreign(key, entry.value or b"")
            self._add(record._replace(ephemeral=bool(entry.lease)))

    def _foreign(self, key: str, data: bytes) -> Record:
        value = from_bytes(data, None if self._form == "auto" else self._form or "bytes")
        if isinstance(value, float | dict | list):
            text = inputs.decode(data)
            try:
                _require_exact(json.loads(text, parse_float=_float_or_rounded))
            except _Rounded as error:
                if self._form == "json":
                    advice = "--as auto keeps such a value as text"
                    raise Malformed(f"{error}; {advice}", field="value") from None
                self._kept_as_text.append(key)
                value = text
        return Record(key, value, is_untyped=self._form is None)

    def _add(self, record: Record) -> None:
        if record.ephemeral:
            if self._ephemeral_ttl is None:
                self._ephemeral.append(record.key)
                return
            ttl = min(self._ephemeral_ttl, record.ttl or self._ephemeral_ttl)
            record = record._replace(ttl=ttl, ephemeral=False)
        first = self._puts.setdefault(record.key, Put.of(record)).record
        if first is not record and not (first.has_value(record.value) and first.ttl == record.ttl):
            raise Malformed("an earlier entry has this key with another value or ttl", field="key")

    def label(self, fields: Any) -> str:
        """Return `, key 'a'` for an entry that may be invalid, or "" if it has no name."""
        key = fields.get("key") if isinstance(fields, dict) else None
        if not isinstance(key, str):
            return ""
        if self._has_base64_names:
            with suppress(ValidationError):
                name = convert(key, bytes).decode(errors="backslashreplace")
                return f", key {name!r:.200} ({key:.200} in the file)"
        return f", key {key!r:.200}"

    def contents(self) -> Contents:
        """Return what has been read."""
        notes = []
        if self._ephemeral:
            reason = "they end with a session or lease; to import them, pass --ephemeral-ttl"
            notes.append(f"skipping {named(self._ephemeral)}: {reason}")
        if self._folders:
            notes.append(f"skipping {named(self._folders)}: raftcoord needs no keys for folders")
        if self._flagged:
            notes.append(f"dropping Consul's flags of {named(self._flagged)}: raftcoord has none")
        if self._kept_as_text:
            reason = "JSON values would round a number"
            notes.append(f"importing {named(self._kept_as_text)} as text, because {reason}")
        skipped = len(self._ephemeral) + len(self._folders)
        return Contents(list(self._puts.values()), skipped, notes)
