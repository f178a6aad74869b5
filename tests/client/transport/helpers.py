"""Enabling access control on an in-memory cluster, backing it up and restoring it."""

from __future__ import annotations

from raftcoord.machine.successor import Successor
from raftcoord.testing import MemoryCluster
from raftcoord.testing.server import InMemoryServer


def begin(cluster: MemoryCluster) -> str:
    """Enable access control and return the admin's credential."""
    with cluster.client() as client:
        found = client._core.request("POST", "/v1/access:begin", {"identity": "root"}).value
        return str(found["credential"])


def worker(cluster: MemoryCluster, credential: str) -> str:
    """Create an identity with write access under a/, and return its credential."""
    with cluster.client(credential=credential) as root:
        rules = [{"verb": "write", "kind": "*", "prefix": "a/"}]
        root._core.request("PUT", "/v1/roles/a", {"rules": rules})
        root._core.request("PUT", "/v1/identities/w", {"roles": ["a"]})
        found = root._core.request("POST", "/v1/identities/w/credentials", {}).value
        return str(found["credential"])


def found_cluster(
    server: InMemoryServer, name: str, *, ancestor: str | None = None, backup: bytes | None = None
) -> None:
    """Replace the cluster with a successor, as a restore does."""
    made = Successor()
    made.restore([backup_of(server)] if backup is None else [backup])
    server.machine.restore(made.found_cluster(ancestor or server.node.cluster))
    server.node.applied, server.node.cluster = server.machine.applied, name
    vars(server.context).pop("names", None)  # cached, because a real node keeps its name


def backup_of(server: InMemoryServer) -> bytes:
    """Return a backup of the server's state."""
    return b"".join(server.machine.pack())
