"""Three real nodes that serve etcd's protocol, and the faults of their leader."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from chaos.nemesis.links import Rule
from chaos.nemesis.network.proxy import ProxiedLinks, ProxyConfig
from cluster.environment import ROOT
from cluster.harness.nodes import Nodes
from cluster.harness.waiting import wait_for
from raftcoord.local.commands.up import certify
from raftcoord.local.data.folder import held
from raftcoord.local.data.layout import ClusterLayout, free_port
from raftcoord.local.processes import node_environment
from tests.cluster.forking.client import ForkedChild, fork_server

SIZE = 3
SETTINGS = "[http]\netcd_protocol = true\n[raft]\nelection_timeout = 1\n"
LEVEL_OF_KEYS = 4


class EtcdNodes(Nodes):
    """Nodes that clients reach directly."""

    links: ProxiedLinks | None = None

    def use_forks(self) -> None:
        """Fork the nodes. The link proxy could not tell them apart by their command lines."""
        for node, child in self.children.items():
            server = fork_server(node, ROOT)
            self.children[node] = ForkedChild(
                node, (), child.log, environment=node_environment(), server=server
            )

    def start_link_proxy(self, log: Path) -> None:
        """Pass all peer traffic through the link proxy. Call it before the nodes start."""
        ports, markers = {}, {}
        for node, launch in self.launch.items():
            inner = launch.place.port + SIZE
            launch.flags += ["--peers-port", str(inner)]
            ports[node], markers[node] = (launch.place.peer_port, inner), str(launch.place.config)
        self.links = ProxiedLinks(ProxyConfig(ports, "etcd", markers), log)
        self.links.start()

    def wait_for_leader(self) -> str:
        return wait_for(self.leader, "a leader")

    @contextmanager
    def killed(self, node: str) -> Iterator[None]:
        """Kill a node, and start it again after the block."""
        self.kill(node)
        yield
        self.start(node)
        self.wait_until_ready()

    @contextmanager
    def cut_off(self, node: str) -> Iterator[None]:
        """Drop all traffic between a node and its peers during the block."""
        assert self.links is not None, "the cluster needs `proxied=True`"
        self.links.apply_rules(node, [Rule(*pair, hold=True) for pair in self.links.pairs(node)])
        yield
        self.links.heal(node)
        self.wait_until_ready()


@contextmanager
def etcd_nodes(folder: Path, *, secure: bool = False, proxied: bool = False) -> Iterator[EtcdNodes]:
    """Yield a ready cluster.

    Args:
        secure: use TLS, with the certificates in the subfolder `tls`.
        proxied: allow `cut_off`, at the cost of a proxy between the nodes.
    """
    with held(ClusterLayout(folder), make=True) as data:
        data.places.settings.write_text(SETTINGS)
        state = data.settle(SIZE, free_port(2 * SIZE))
        if secure:
            state.secure = True
            certify(data.places, list(state.stages))
        data.prepare(state)
        nodes = EtcdNodes(data)
        try:
            if proxied:
                nodes.start_link_proxy(folder / "links.log")
            else:
                nodes.use_forks()
            nodes.start(*nodes.ids)
            nodes.wait_until_ready()
            wait_for(
                lambda: all(
                    nodes.status(one).get("level", 0) >= LEVEL_OF_KEYS for one in nodes.ids
                ),
                "the feature level of keys",
            )
            yield nodes
        finally:
            nodes.kill(*nodes.ids)
            if nodes.links is not None:
                nodes.links.stop()
