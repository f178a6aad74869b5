"""`raftcoord key export` and `raftcoord key import`: their options and their results."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, BinaryIO

import click

from raftcoord.cli import IO_FAILED
from raftcoord.cli.keys.values import FORMATS
from raftcoord.cli.shared.common import duration, echo, echo_json, warn, with_client
from raftcoord.client.keys.values import MAX_TTL, MIN_TTL

if TYPE_CHECKING:
    from raftcoord.client import Client


@click.command("export")
@click.argument("prefix", default="")
@click.option(
    "--output",
    "-o",
    "file",
    type=click.Path(dir_okay=False, readable=False, allow_dash=True),
    default="-",
    help="Replace this file atomically; only its owner can read it. Default: stdout.",
)
@click.option(
    "--skip-non-utf8", is_flag=True, help="Omit keys whose names are not UTF-8. Default: fail."
)
@click.option("--json", "as_json", is_flag=True, help="With --output, print the result as JSON.")
@with_client
def export_keys(client: Client, prefix: str, file: str, skip_non_utf8: bool, as_json: bool) -> None:
    """Export the keys with a prefix, all at one version, for `key import`.

    The output is JSON, with each key's value and remaining ttl. Ephemeral keys are marked. If your
    access rules cover only a part of PREFIX, the command fails instead of exporting that part.
    """
    from raftcoord.cli.backups.files import is_stream
    from raftcoord.cli.keys import exporting, formats, records

    if not file:  # probably an unset shell variable
        raise click.UsageError("--output is empty. Give a file, or - for stdout.")
    found, version = exporting.collect(client, prefix, skip_non_utf8=skip_non_utf8)
    content = formats.render(found, prefix=prefix, version=version)
    result = f"{records.counted(len(found))} at version {version}"
    if is_stream(file):
        with click.open_file(file, "ab") as stream:
            stream.writelines(content)
            stream.flush()
        warn(f"exported {result}")  # the stream may be stdout
        return
    try:
        exporting.replace_file(file, content)
    except OSError as error:  # its text would name the temporary file
        warn(f"{file} cannot be written: {error.strerror}")
        sys.exit(IO_FAILED)
    if as_json:
        echo_json({"exported": len(found), "version": version})
    else:
        echo(f"Exported {result} to {file}.")


@click.command("import")
@click.argument("file", type=click.File("rb"))
@click.option("--overwrite", is_flag=True, help="Replace keys that exist with another value.")
@click.option("--skip-existing", is_flag=True, help="Keep keys that exist with another value.")
@click.option(
    "--as",
    "form",
    type=click.Choice((*FORMATS, "auto")),
    help="Store Consul's or etcd's values in this format; auto chooses as `key put` does."
    " Default: bytes.",
)
@click.option(
    "--ephemeral-ttl",
    type=duration(MIN_TTL, MAX_TTL),
    help="Import ephemeral keys, and etcd's keys with a lease, with this ttl. Default: skip them.",
)
@click.option("--all-empty", is_flag=True, help="Accept a file of etcdctl that has no value.")
@click.option("--dry-run", is_flag=True, help="Check and count, but write nothing.")
@click.option("--json", "as_json", is_flag=True, help="Print the numbers of keys as JSON.")
@with_client
def import_keys(
    client: Client,
    file: BinaryIO,
    overwrite: bool,
    skip_existing: bool,
    form: str | None,
    ephemeral_ttl: float | None,
    all_empty: bool,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Import keys from `key export`, Consul or etcdctl. If FILE is -, read stdin.

    FILE is the output of `raftcoord key export`, `consul kv export` or `etcdctl get -w json`.

    Nothing is written if an entry is invalid (exit status 64), if your access rules do not cover a
    key (77), or if a key exists with another value (1). An equal value is no conflict.

    The keys are written in several commits. If the import stops halfway, repeat the command. Start
    the clients of these keys only afterwards, because a repeat creates a deleted key again.
    """
    from raftcoord.cli.keys import formats, importing

    if overwrite and skip_existing:
        raise click.UsageError("Give either --overwrite or --skip-existing.")
    contents = formats.parse(
        file.read(), form=form, ephemeral_ttl=ephemeral_ttl, all_empty=all_empty
    )
    job = importing.Import(client, overwrite=overwrite, skip_existing=skip_existing)
    job.check(contents.puts)
    for note in contents.notes:
        warn(note)
    if not dry_run:
        job.write()
    counts = job.counts()
    counts["skipped"] += contents.skipped
    if as_json:
        echo_json(counts)
    else:
        numbers = ", ".join(f"{count} {outcome}" for outcome, count in counts.items())
        echo(f"Dry run, nothing was written. Keys: {numbers}." if dry_run else f"Keys: {numbers}.")
