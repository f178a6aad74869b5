"""The cluster that a run starts: a fresh folder, three node processes and their network."""

from __future__ import annotations

import os
from dataclasses import replace

from chaos.nemesis.links import Links
from chaos.nemesis.network.namespaces import Namespaces
from chaos.nemesis.network.proxy import ProxiedLinks, ProxyConfig
from chaos.running.settings import Settings
from chaos.workloads.etcd import Etcd
from cluster.harness.nodes import Nodes
from raftcoord.local.commands.up import certify, node_program
from raftcoord.local.data.folder import DataFolder
from raftcoord.local.data.layout import HOST, check_ports, free_port, is_free
from raftcoord.local.data.state import write_whole
from raftcoord.local.errors import ClusterError
from raftcoord.shared import cluster_name

NODES = 3
RESPONSE_TIMEOUT = 10.0
"""Response timeout for the idle cluster, in seconds."""


class LocalCluster(Nodes):
    """A three-node cluster in a locked data folder. Raises ClusterError if setup fails.

    Network faults use one of two mechanisms. With `ProxiedLinks`, the configured peer addresses
    belong to the proxy and nodes listen on the ports after the client ports. With `Namespaces`,
    each node has its own network namespace and address.
    """

    def __init__(self, settings: Settings, folder: DataFolder) -> None:
        os.environ.pop(cluster_name.VARIABLE, None)  # the clients must use this cluster
        state = folder.settle(NODES, settings.port or free_port(2 * NODES))
        check_ports(folder.places.nodes(NODES, state.port), "choose other ports with --port")
        if settings.secure:
            state.secure = True
            certify(folder.places, list(state.stages))
        folder.prepare(state)
        super().__init__(folder, node_program())
        if Etcd.name in settings.workloads:
            for launch in self.launch.values():
                launch.flags.append("--http-etcd-protocol")
        self.links: Links | None = None
        if settings.namespaces:
            self.links = Namespaces(self.ids, settings.folder / "wires.log")
            self._move_to(self.links.addresses)
        elif any(kind.uses_links for kind in settings.kinds.values()):
            self.links = self._proxy(settings)

    def _proxy(self, settings: Settings) -> ProxiedLinks:
        ports, markers = {}, {}
        for node, launch in self.launch.items():
            inner = launch.place.port + NODES
            if not is_free(inner):
                raise ClusterError(
                    f"port {inner}, which {node} needs behind the link proxy, is in use"
                )
            launch.flags += ["--peers-port", str(inner)]
            ports[node], markers[node] = (launch.place.peer_port, inner), str(launch.place.config)
        config = ProxyConfig(ports, f"{settings.seed}/links", markers)
        return ProxiedLinks(config, settings.folder / "links.log")

    def _move_to(self, hosts: dict[str, str]) -> None:
        """Give each node another IP address, in all configurations."""
        for node, launch in self.launch.items():
            text = launch.place.config.read_text(encoding="utf-8")
            for other, host in hosts.items():
                for known in (self.place(other).peer, self.place(other).http):
                    text = text.replace(f'"{known}"', f'"{known.replace(HOST, host)}"')
            text = text.replace(f'host = "{HOST}"', f'host = "{hosts[node]}"')
            write_whole(launch.place.config, text)
            launch.flags += ["--allow-plaintext", "--http-anonymous"]
            self.addresses[node] = f"{hosts[node]}:{launch.place.port}"

    def start_all(self) -> None:
        """Start the network and the nodes. Raises OSError or ClusterError."""
        if self.links is not None:
            self.links.start()
        if isinstance(self.links, Namespaces):
            for node, launch in self.launch.items():
                launch.before += self.links.inside(node)
        self.start(*self.ids)

    def stop_all(self, timeout: float) -> None:
        """Stop the nodes, giving them `timeout` seconds to exit cleanly, and then the network."""
        self.stop(*self.ids, timeout=timeout)
        if self.links is not None:
            self.links.stop()

    def require_credentials(self) -> None:
        """Enable access control, and use its first credential from now on. Raises ClusterError."""
        address = self.addresses[self.ids[0]]
        begun = self.connect.fetch_json(
            "POST", address, "/v1/access:begin", b'{"identity": "chaos"}', timeout=RESPONSE_TIMEOUT
        )
        if begun is None:
            raise ClusterError(f"{address} did not issue a credential")
        self.connect = replace(self.connect, credential=begun["credential"])
