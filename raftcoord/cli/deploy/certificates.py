"""The certificates in a cluster's folder: their checks, and their renewal.

Call `certs.read_authority` first, which reports a missing package `cryptography`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING

from raftcoord.cli.deploy import texts
from raftcoord.cli.deploy.addresses import refusal, require_no_other_id
from raftcoord.cli.deploy.folder import Files, key_pairs, replacing, within
from raftcoord.cli.security.certs import LOCAL_HOSTS
from raftcoord.errors import ConfigInvalid
from raftcoord.server.addresses import host_of, normalize
from raftcoord.server.config.config import Config
from raftcoord.server.config.sections import TlsConfig
from raftcoord.server.operations.certificates.loading import Certificates, strict_rejection

if TYPE_CHECKING:
    from raftcoord.cli.security.authority import Authority

Validity = tuple[datetime, datetime]


def require_nodes_accept(files: TlsConfig, node: str, ca: Path) -> None:
    """Raise ConfigInvalid if nodes would reject a new certificate.

    Args:
        ca: the file to correct. `files` are only a draft.
    """
    try:
        Certificates(files, node)
    except ConfigInvalid as error:
        reason = error.detail.rpartition("): ")[2]
        text = (
            f"nodes that trust {ca} would reject the new certificate of {node}: {reason}. That"
            " file needs the CA of ca.key, and each CA above it. Their constraints must allow"
            f" servers and clients, and the names {node} and localhost. Nothing was written"
        )
        raise ConfigInvalid(text, field="folder") from error


def require_clients_accept(files: TlsConfig, ca: Path) -> None:
    """Raise ConfigInvalid if the clients of a supported Python would reject a new certificate."""
    if (reason := strict_rejection(files)) is not None:
        text = (
            f"clients on Python 3.13 or newer would reject {ca} ({reason}). It needs critical"
            " basicConstraints, keyUsage with keyCertSign, and a subjectKeyIdentifier:"
            ' "Use your own CA" in the manual adds them. Nothing was written'
        )
        raise ConfigInvalid(text, field="keys")


def present_names(folder: Path, config: Config) -> list[str]:
    """Return the host names and addresses in a node's certificate; none if it was deleted."""
    from raftcoord.cli.security.authority import host_names

    with suppress(FileNotFoundError):
        return host_names(Path(_tls_files(folder, config).cert).read_bytes())
    return []


def renew_all(
    folder: Path, configs: Mapping[str, Config], authority: Authority, validity: Validity
) -> list[str]:
    """Give each node and client a new key and certificate. Return the clients' certificates."""
    clients = dict(_client_files(folder, authority, validity))
    files = dict(clients)
    for node, config in configs.items():
        own = host_of(config.members[node][1])
        further = map(normalize, config.http.hosts)
        names = dict.fromkeys((own, *further, *LOCAL_HOSTS, *present_names(folder, config)))
        names.pop(node, None)  # `issue` adds it
        require_no_other_id(node, names, configs)
        pair = authority.issue(node, names, *validity)
        files |= within(f"hosts/{node}", _host_files(folder, config, pair))
    with replacing(folder, files) as draft:
        for node, config in configs.items():
            new = _tls_files(draft, config)
            ca = _tls_files(folder, config).ca
            require_nodes_accept(TlsConfig(new.cert, new.key, ca), node, Path(ca))
    return [name for name in clients if name.endswith(".pem")]


def _tls_files(folder: Path, config: Config) -> TlsConfig:
    """Return a node's files in a cluster's folder, also if node.toml has the host's full paths."""
    if config.tls is None:
        raise refusal(f"node.toml in {folder / 'hosts' / config.id} has no [tls]: add it again")
    etc = folder / "hosts" / config.id / "etc"
    cert, key, ca = (
        str(etc / Path(path).name) for path in (config.tls.cert, config.tls.key, config.tls.ca)
    )
    return TlsConfig(cert=cert, key=key, ca=ca)


def _host_files(folder: Path, config: Config, pair: tuple[bytes, bytes]) -> Files:
    """Return the files of a host's folder that change. install.sh does if the node has moved."""
    tls = _tls_files(folder, config)
    files = within("etc", {Path(tls.cert).name: pair[0], Path(tls.key).name: pair[1]})
    with suppress(FileNotFoundError):
        script = (folder / "hosts" / config.id / "install.sh").read_bytes()
        moved = texts.with_host(script, host_of(config.members[config.id][0]))
        if moved != script:
            files["install.sh"] = moved
    return files


def _client_files(
    folder: Path, authority: Authority, validity: Validity
) -> Iterator[tuple[str, bytes]]:
    """Yield new files for each pair that `certs init --client` has put into the folder."""
    from raftcoord.cli.security.authority import client_identity

    for file in key_pairs(folder):
        if (identity := client_identity(file.read_bytes())) is not None:
            certificate, key = authority.issue_client(identity, *validity)
            yield file.name, certificate
            yield file.with_suffix(".key").name, key
