"""The files of a new cluster, of a further node, and of a cluster that succeeds another."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from raftcoord.cli.deploy import texts
from raftcoord.cli.deploy.folder import Files, key_pairs, read_files, within
from raftcoord.cli.security.certs import LOCAL_HOSTS, validity
from raftcoord.cli.security.credential_files import is_operator_credential
from raftcoord.shared import inputs
from raftcoord.shared.network import split_address

if TYPE_CHECKING:
    from raftcoord.cli.deploy.restores import Restore
    from raftcoord.cli.security.authority import Authority


@dataclass(frozen=True)
class Cluster:
    """What all hosts' folders have in common.

    Attributes:
        is_new: whether empty nodes may create the cluster. Otherwise they can only join it.
        restore: the backup with which it begins, if any.
    """

    name: str
    members: texts.Members
    is_new: bool = False
    restore: Restore | None = None
    first_token: int | None = None

    def host_files(self, node: str, settings: str, others: Mapping[str, bytes]) -> Files:
        """Return a host's folder.

        Args:
            settings: node.toml without `[cluster]`.
            others: the files that it names.
        """
        config = settings + texts.cluster_sections(self.name, self.members, self.first_token)
        start = "--auto" if self.is_new else "--join"
        host, _ = split_address(self.members[node][0])
        scripts = {
            "install.sh": texts.shipped("install.sh", start=start, host=host),
            "raftcoord.service": texts.shipped("raftcoord.service"),
        }
        if self.restore is not None:
            scripts["restore.sh"] = self.restore.script(self.name, self.members)
        return _encoded(scripts) | within("etc", {**others, "node.toml": config.encode()})

    def environments(self, folder: Path) -> Files:
        """Return the variables for applications, and for the operator of this folder."""
        return _encoded(
            {
                "clients.env": texts.clients_environment(self.name, self.members),
                "operator.sh": texts.operator_script(self.name, self.members, folder.absolute()),
            }
        )

    def successor_files(self, former: Path, secret: bytes) -> Files:
        """Return the keys and the hosts' folders of the cluster in `former`, for this one."""
        kept = {"ca.pem", "ca.key", "admin.credential"}
        for file in key_pairs(former):  # `deploy renew` looks for the clients here
            kept |= {file.name, file.with_suffix(".key").name}
        files = {name: data for name, data in read_files(former).items() if name in kept}
        for node in self.members:
            others = read_files(former / "hosts" / node / "etc")
            settings = texts.without_cluster(inputs.decode(others["node.toml"]))
            files |= within(f"hosts/{node}", self.host_files(node, settings, others))
        credential = files.get("admin.credential", b"")
        # An operator credential there may be that of an earlier secret.
        if not credential.strip() or is_operator_credential(credential):
            files["admin.credential"] = texts.admin_credential(secret).encode()
        return files


@dataclass(frozen=True)
class NewNodes:
    """What the nodes that one command creates have in common.

    Attributes:
        ca: the file of trusted certificates, which may have more than that of `authority`.
        ports: those for peers and for HTTP.
        shared_hosts: further names by which clients reach any node, such as a proxy's.
        days: the validity of a certificate.
    """

    authority: Authority
    ca: bytes
    secret: bytes
    ports: tuple[int, int]
    shared_hosts: Sequence[str]
    days: int

    def addresses(self, host: str) -> tuple[str, str]:
        """Return the peer and HTTP address of a node on this host."""
        host = f"[{host}]" if ":" in host else host
        return f"{host}:{self.ports[0]}", f"{host}:{self.ports[1]}"

    def host_files(self, cluster: Cluster, node: str, host: str, known: Collection[str]) -> Files:
        """Return a node's folder, with a new certificate.

        Args:
            known: the IP addresses of `host`, if it was looked up.
        """
        names = dict.fromkeys((host, *self.shared_hosts, *LOCAL_HOSTS))
        names.pop(node, None)  # `issue` adds it
        certificate, key = self.authority.issue(node, names, *validity(self.authority, self.days))
        # A node on "::" accepts IPv4 too, but cannot start on a host without IPv6.
        listen = "::" if any(":" in address for address in (host, *known)) else "0.0.0.0"
        settings = texts.node_sections(node, listen, self.ports, self.shared_hosts)
        others = {
            "secret": self.secret,
            "ca.pem": self.ca,
            f"{node}.pem": certificate,
            f"{node}.key": key,
        }
        return cluster.host_files(node, settings, others)


def _encoded(files: Mapping[str, str]) -> Files:
    return {name: text.encode(errors="surrogateescape") for name, text in files.items()}
