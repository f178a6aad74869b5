"""`raftcoord certs`: create certificates for development and for trying out TLS."""

from __future__ import annotations

import os
from datetime import UTC, datetime, timedelta
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from raftcoord.cli.shared.common import fail
from raftcoord.errors import ConfigInvalid
from raftcoord.server.config.keys import host_problem, name_problem

if TYPE_CHECKING:
    from raftcoord.cli.security.authority import Authority

LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
"""Names included in every node certificate."""
CA_DAYS: Final = 3650
"""Validity of the CA certificate in days."""
BACKDATE: Final = timedelta(hours=1)
"""Certificates are backdated by this much, because other machines' clocks may be behind."""

DAYS: Final = click.option(
    "--days",
    type=click.IntRange(1, CA_DAYS),
    default=365,
    show_default=True,
    help="Validity of the certificates in days.",
)

Names = tuple[str, ...]


@click.group()
def certs() -> None:
    """Create certificates for development."""


@certs.command()
@click.argument("folder", type=click.Path(file_okay=False, path_type=Path))
@click.option("--node", "nodes", multiple=True, help="Node id; repeatable.")
@click.option("--client", "clients", multiple=True, help="Client identity; repeatable.")
@click.option(
    "--host", "hosts", multiple=True, help="Host name or address of the nodes; repeatable."
)
@DAYS
def init(folder: Path, nodes: Names, clients: Names, hosts: Names, days: int) -> None:
    """Create a CA and certificates in FOLDER.

    Writes ca.pem and ca.key, and a pair such as n1.pem and n1.key for each node and client. An
    existing CA in FOLDER is reused. No file is ever overwritten.
    """
    try:
        _check(nodes, clients, hosts)
        more = _init(folder, nodes, clients, hosts, days)
    except ConfigInvalid as error:
        fail(error)
    except OSError as error:
        fail(ConfigInvalid(f"{error.filename or folder}: {error.strerror}", field="folder"))
    names = ", ".join((*nodes, *clients))
    click.echo(f"{folder} has certificates for {names}, signed by {folder / 'ca.pem'}")
    if more:
        # Certificates outside this folder cannot be checked for conflicting names.
        click.echo(
            f"! no other node may have the id {' or '.join(more)}: these certificates are valid"
            " for it"
        )


def _check(nodes: Names, clients: Names, hosts: Names) -> None:
    if not nodes and not clients:
        raise ConfigInvalid(
            "name at least one node or client, such as --node n1 or --client worker-1", field="node"
        )
    for client in clients:
        if (problem := name_problem(client)) or client in ("ca", *nodes):
            raise ConfigInvalid(f"--client: {problem or f'{client!r} is taken'}", field="client")
    for node in nodes:
        # Every node certificate contains LOCAL_HOSTS, so any node could claim such an id.
        if (problem := name_problem(node)) or node in (*LOCAL_HOSTS, "ca"):
            raise ConfigInvalid(f"--node: {problem or f'{node!r} is taken'}", field="node")
    for host in hosts:
        if (problem := host_problem(host)) is not None:
            raise ConfigInvalid(f"--host: {problem}", field="host")


def _init(folder: Path, nodes: Names, clients: Names, hosts: Names, days: int) -> list[str]:
    """Write the certificates and return the extra DNS names that the node certificates contain."""
    _require_cryptography()
    from raftcoord.cli.security.authority import dns_names

    for name in (*nodes, *clients):
        for file in (folder / f"{name}.pem", folder / f"{name}.key"):
            if os.path.lexists(file):
                raise ConfigInvalid(f"{file} already exists and was not changed", field="folder")
    others = _existing_nodes(folder, nodes)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    authority = _authority(folder)
    begin, end = validity(authority, days)
    # A node's id may appear only in its own certificate, even if it is also a host name.
    names = dict.fromkeys(
        (*LOCAL_HOSTS, *(host for host in hosts if host not in (*nodes, *others)))
    )
    more: list[str] = []
    for node in dict.fromkeys(nodes):
        made = authority.issue(node, names, begin, end)
        _write_pair(folder, node, made)
        more = [name for name in dns_names(made[0]) if name not in (node, *LOCAL_HOSTS)]
    for client in dict.fromkeys(clients):
        _write_pair(folder, client, authority.issue_client(client, begin, end))
    return more


def _existing_nodes(folder: Path, nodes: Names) -> list[str]:
    """Return the ids of the nodes that already have a certificate in the folder.

    Raises:
        ConfigInvalid: an existing certificate is also valid for one of the new nodes.
    """
    from raftcoord.cli.security.authority import dns_names

    others = []
    for file in sorted(filter(Path.is_file, folder.glob("*.pem"))):
        names, other = dns_names(file.read_bytes()), file.stem
        if other not in names:
            continue  # a client or CA certificate
        for node in nodes:
            if node in names:
                raise ConfigInvalid(
                    f"{file} is valid for {node} too: remove it and its key, and create both"
                    f" certificates in one call with --node {other} --node {node}",
                    field="node",
                )
        others.append(other)
    return others


def _write_pair(folder: Path, name: str, made: tuple[bytes, bytes]) -> None:
    certificate, key = made
    _write(folder / f"{name}.key", key, 0o600)
    _write(folder / f"{name}.pem", certificate, 0o644)


def _require_cryptography() -> None:
    try:
        import_module("raftcoord.cli.security.authority")
    except ImportError as error:
        text = "this needs the package cryptography: pip install cryptography"
        text += "; in a clone, .venv/bin/raftcoord installs it"
        raise ConfigInvalid(text, field="certs") from error


def new_authority() -> Authority:
    """Create a CA. Raises ConfigInvalid if the package `cryptography` is missing."""
    _require_cryptography()
    from raftcoord.cli.security.authority import Authority

    now = datetime.now(UTC)
    return Authority.make(now - BACKDATE, now + timedelta(days=CA_DAYS))


def read_authority(certificate: bytes, key: bytes, folder: Path) -> Authority:
    """Load a CA from the contents of a folder's ca.pem and ca.key. Raises ConfigInvalid."""
    _require_cryptography()
    from raftcoord.cli.security.authority import Authority

    try:
        return Authority.read(certificate, key)
    except ValueError as error:
        files = f"{folder / 'ca.pem'} and {folder / 'ca.key'}"
        text = f"{files} are not a usable CA: {error}"
        raise ConfigInvalid(text, field="folder") from error


def validity(authority: Authority, days: int) -> tuple[datetime, datetime]:
    """Return when a new certificate begins and ends. It does not outlast its CA."""
    now = datetime.now(UTC)
    return now - BACKDATE, min(now + timedelta(days), authority.certificate.not_valid_after_utc)


def _authority(folder: Path) -> Authority:
    """Load the folder's CA, creating it if there is none."""
    certificate, key = folder / "ca.pem", folder / "ca.key"
    if os.path.lexists(certificate) or os.path.lexists(key):
        return read_authority(certificate.read_bytes(), key.read_bytes(), folder)
    made = new_authority()
    _write_pair(folder, "ca", made.files())
    return made


def _write(file: Path, data: bytes, mode: int) -> None:
    """Write a new file. Raises FileExistsError rather than overwriting."""
    with open(file, "xb", opener=lambda path, flags: os.open(path, flags, mode)) as out:
        out.write(data)
