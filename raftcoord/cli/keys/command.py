"""`raftcoord key`: read, write, list and watch keys."""

import os
import re
import sys
from base64 import b64encode
from collections.abc import Mapping
from contextlib import closing
from typing import Any, BinaryIO, Final, NoReturn
from urllib.parse import quote

import click
from msgspec.json import encode

from raftcoord.cli.keys.copying import export_keys, import_keys
from raftcoord.cli.keys.values import FORMATS, as_line, from_argument, from_file, print_value
from raftcoord.cli.shared.common import (
    AS_JSON,
    duration,
    echo,
    echo_json,
    get,
    getter,
    options,
    show,
    warn,
    with_client,
)
from raftcoord.cli.shared.prefixes import narrow, suggesting
from raftcoord.client import Client
from raftcoord.client.extensions import each_page
from raftcoord.client.keys.values import MAX_TTL, MIN_TTL, KeyEntry, entry_of, parse_key
from raftcoord.errors import UnknownKey

PREVIEW: Final = 60
"""Characters of a value in a table."""
_NEGATIVE: Final = re.compile(r"-\.?[0-9]")
_Guards = tuple[tuple[str, int], ...]


@click.group()
def key() -> None:
    """Read, write, list and watch keys."""


_CONDITIONS = options(
    click.option(
        "--if-version",
        type=click.IntRange(0),
        metavar="N",
        help="Only if the key is at this version; 0 means that it does not exist.",
    ),
    click.option(
        "--fenced", is_flag=True, help="Only while the enclosing `lock run` holds its lock."
    ),
    click.option(
        "--guard",
        "guards",
        type=(str, click.IntRange(0)),
        metavar="LOCK TOKEN",
        multiple=True,
        help="Only while LOCK is held with TOKEN. Repeatable.",
    ),
)
"""The options that make a write conditional."""


def _guards(given: _Guards, fenced: bool) -> list[dict[str, Any]]:
    """Return the guards of `--guard` and `--fenced` in the API's form."""
    if fenced:
        name, token = os.environ.get("RAFTCOORD_LOCK"), os.environ.get("RAFTCOORD_TOKEN", "")
        if not (name and token.isdecimal()):
            raise click.UsageError(
                "--fenced needs RAFTCOORD_LOCK and RAFTCOORD_TOKEN: run this command under"
                " `raftcoord lock run`, or use --guard."
            )
        given = (*given, (name, int(token)))
    return [{"lock": lock, "token": number} for lock, number in given]


def _for_json(record: Mapping[str, Any]) -> dict[str, Any]:
    """Return an entry or a change with bytes as `data` in base64, as the HTTP API has them."""
    fields = dict(record)
    if isinstance(fields["value"], bytes):
        fields["data"] = b64encode(fields.pop("value")).decode()
    return fields


def _exit_missing(name: str) -> NoReturn:
    warn(f"key {name} does not exist")
    sys.exit(1)


@key.command("get")
@click.argument("name", metavar="KEY")
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with version and lifetime.")
@with_client
def get_key(client: Client, name: str, as_json: bool) -> None:
    """Print a value, or exit with 1 if the key does not exist.

    Text has no quotes, other JSON is one line, and bytes are printed as they are, without a final
    newline. Control characters are escaped only for a terminal, so $(raftcoord key get KEY) has the
    stored text. An etcd client's 1.10 stays 1.10. With --json, bytes appear as `data` in base64.
    """
    entry = client.keys.entry(name) if as_json else _entry_as_written(client, name)
    if entry is None:
        _exit_missing(name)
    if as_json:
        echo_json(_for_json(entry._asdict()))
    else:
        print_value(entry.value)


def _entry_as_written(client: Client, name: str) -> KeyEntry | None:
    """Return a key's entry, with text in place of a number that JSON would spell differently.

    An etcd client's text counts as JSON if it parses, which turns the version 1.10 into 1.1.
    """
    try:
        fields = get(client, f"/v1/keys/{quote(parse_key(name), safe='')}?text=true")
    except UnknownKey:
        return None
    entry = entry_of(fields)
    if type(entry.value) in (int, float) and fields["text"].encode() != encode(entry.value):
        return entry._replace(value=fields["text"].removesuffix("\n"))
    return entry


class _PutCommand(click.Command):
    """Command that accepts a negative number as its last argument, even without `--`."""

    def parse_args(self, context: click.Context, args: list[str]) -> list[str]:
        """Move a negative number that follows no option behind `--`, then parse as usual."""
        for at, word in enumerate(args):
            if at and _NEGATIVE.match(word) and args[at - 1][:2] != "--" and "--" not in args:
                args = [*args[:at], *args[at + 1 :], "--", word]
                break
        return super().parse_args(context, args)


@key.command("put", cls=_PutCommand)
@click.argument("name", metavar="KEY")
@click.argument("value", required=False)
@click.option("--file", type=click.File("rb"), help="Read the value from a file; - is stdin.")
@click.option("--as", "form", type=click.Choice(FORMATS), help="Store the value in this format.")
@click.option(
    "--ttl", type=duration(MIN_TTL, MAX_TTL), help="Delete the key after this time. Default: never."
)
@_CONDITIONS
@click.option("--json", "as_json", is_flag=True, help="Print the key's new version as JSON.")
@with_client
def put(
    client: Client,
    name: str,
    value: str | None,
    file: BinaryIO | None,
    form: str | None,
    ttl: float | None,
    if_version: int | None,
    fenced: bool,
    guards: _Guards,
    as_json: bool,
) -> None:
    """Create or replace a key. Without VALUE, or if it is -, read the value from stdin.

    A JSON object or array is stored as JSON. So are true, false, null and a number, if `get` would
    print the same characters: 42 is a number, but 1.10 and 007 are text. Anything else is text, or
    bytes if it is not UTF-8 or has a zero byte. --as json rejects invalid JSON instead, and so does
    a --file named *.json without --as. UTF-16 is stored as bytes unless you pass --as json or text.

    Text from stdin or a file loses a byte order mark and one final newline; --as bytes keeps them.
    Empty input is rejected unless you pass - or --file, so a command that fails erases nothing.

    If a condition fails, nothing is changed, and the exit status is 1.
    """
    required = _guards(guards, fenced)
    stored = _read_value(value, file, form)
    version = client.keys.put(name, stored, ttl=ttl, guards=required, if_version=if_version)
    if as_json:
        echo_json({"key": name, "version": version})


def _read_value(argument: str | None, file: BinaryIO | None, form: str | None) -> Any:
    if file is not None:
        if argument is not None:
            raise click.UsageError("Give either VALUE or --file.")
        return from_file(file, form, may_be_empty=True)
    if argument is None and sys.stdin.isatty():
        raise click.UsageError("Give a VALUE or --file, or - to type the value.")
    if argument is None or argument == "-":
        # An unset variable or a failed command in front of the pipe must not erase a value.
        return from_file(sys.stdin.buffer, form, may_be_empty=argument == "-")
    return from_argument(argument, form)


@key.command()
@click.argument("name", metavar="KEY", required=False)
@click.option("--prefix", is_flag=True, help="Delete all keys that start with KEY.")
@click.option("--all", "everything", is_flag=True, help="Delete all keys; takes no KEY.")
@_CONDITIONS
@click.option("--json", "as_json", is_flag=True, help="Print the number of deleted keys as JSON.")
@with_client
def delete(
    client: Client,
    name: str | None,
    prefix: bool,
    everything: bool,
    if_version: int | None,
    fenced: bool,
    guards: _Guards,
    as_json: bool,
) -> None:
    """Delete a key, or all keys with a prefix. Exits with 1 if there was none.

    If a condition fails, nothing is deleted, and the exit status is 1 too.
    """
    if everything and (prefix or name is not None):
        raise click.UsageError("--all takes neither a KEY nor --prefix.")
    # An unset shell variable gives an empty prefix, which must not delete every key.
    if not (everything or name):
        raise click.UsageError("KEY is missing or empty. To delete all keys, use --all.")
    name, required, is_many = name or "", _guards(guards, fenced), prefix or everything
    if not is_many:
        count = int(client.keys.delete(name, guards=required, if_version=if_version))
    elif if_version is None:
        count = client.keys.delete_prefix(name, guards=required, all_keys=everything)
    else:
        raise click.UsageError("--if-version applies to one key, not to --prefix or --all.")
    if as_json:
        echo_json({"deleted": count})
    elif is_many:
        echo(f"Deleted {count} {'key' if count == 1 else 'keys'}.")
    elif not count:
        _exit_missing(name)
    if not count:
        sys.exit(1)


@key.command("list")
@click.argument("prefix", default="")
@click.option("--names", is_flag=True, help="Print only the names, one per line.")
@AS_JSON
@with_client
def list_keys(client: Client, prefix: str, names: bool, as_json: bool) -> None:
    """List the keys with a prefix, in ascending order. The table shortens long values."""
    prefixes = narrow(client, "keys", prefix)
    if names:
        pages = (
            page
            for one in prefixes
            for page in each_page(client, "keys", prefix=one, values="false")
        )
        found = (entry["key"] for page in pages for entry in page)
        if as_json:
            echo_json(list(found))
        else:
            for name in found:
                echo(name)
        return
    entries = [entry._asdict() for one in prefixes for entry in client.keys.list(one)]
    show(list(map(_for_json, entries)) if as_json else entries, as_json, _COLUMNS)


key.add_command(list_keys, "ls")  # the name that the other groups use
key.add_command(export_keys)
key.add_command(import_keys)


def _preview(entry: Mapping[str, Any]) -> str:
    line = as_line(entry["value"])
    return line if len(line) <= PREVIEW else f"{line[: PREVIEW - 3]}..."


_COLUMNS: Final = {
    "key": getter("key"),
    "version": getter("version"),
    "ends in (s)": getter("expires_in"),
    "session": getter("session"),
    "value": _preview,
}


@key.command()
@click.argument("prefix", default="")
@click.option("--since", type=int, help="Start after this version instead of now.")
@click.option("--exact", is_flag=True, help="Watch only the key PREFIX, not longer names.")
@click.option("--json", "as_json", is_flag=True, help="Print each change as one line of JSON.")
@with_client
def watch(client: Client, prefix: str, since: int | None, exact: bool, as_json: bool) -> None:
    """Stream the changes of the keys with a prefix, one per line.

    A line is `VERSION put KEY VALUE` or `VERSION delete KEY`. Exit status 1 if changes were missed.
    """
    if exact:
        parse_key(prefix)
    with (
        suggesting(client, "key watch", {"keys": ""}),
        closing(client.keys.watch(prefix, since=since)) as changes,
    ):
        for change in changes:
            if exact and change.key != prefix:
                continue
            if as_json:
                echo_json(_for_json(change._asdict()))
            elif change.deleted:
                echo(f"{change.version} delete {change.key}")
            else:
                echo(f"{change.version} put {change.key} {as_line(change.value)}")
