"""The cluster that a run starts: a fresh folder, three node processes and their network."""

from __future__ import annotations

import json
from http.client import HTTPException

from msgspec.structs import replace

from chaos.connect import PLAINTEXT, ConnectOptions
from chaos.nemesis.network.links import ProxiedLinks
from chaos.nemesis.network.namespaces import Namespaces
from chaos.nemesis.nodes import STOP_TIMEOUT, Nodes
from chaos.running.settings import NODES, CannotRun, Settings
from cluster.commands.up import certify
from cluster.data.folder import DataFolder
from cluster.data.layout import HOST, NodeLayout, check_ports, free_port, is_free
from cluster.data.state import write_whole
from cluster.errors import ClusterError
from cluster.processes import describe_end
from cluster.supervision.member import last_line

RESPONSE_TIMEOUT = 10.0
"""Response timeout for the idle cluster, in seconds."""


class LocalCluster:
    """A three-node cluster in a locked data folder. Raises ClusterError if setup fails.

    Network faults use one of two mechanisms. With `ProxiedLinks`, the configured peer addresses
    belong to the proxy and nodes listen on the ports after the client ports. With `Namespaces`,
    each node has its own network namespace and address.
    """

    fresh = True

    def __init__(self, settings: Settings, folder: DataFolder) -> None:
        state = folder.settle(NODES, settings.port or free_port(2 * NODES))
        check_ports(folder.places.nodes(NODES, state.port), "choose other ports with --port")
        self.connect = PLAINTEXT
        if settings.secure:
            state.secure = True
            certify(folder.places, list(state.stages))
            self.connect = ConnectOptions(secure=True, ca=str(folder.places.authority))
        folder.prepare(state)
        places = {place.id: place for place in folder.nodes()}
        self.links: ProxiedLinks | Namespaces | None = None
        addresses = None
        if settings.namespaces:
            self.links = Namespaces(places, settings.folder / "wires.log")
            addresses = _move(places, self.links.addresses)
        self.nodes = self.members = Nodes(folder, settings.program, addresses, self.connect)
        if settings.namespaces:
            for launch in self.nodes.launch.values():
                launch.flags.append("--allow-plaintext")
        elif any(kind.uses_links for kind in settings.kinds.values()):
            self.links = self._proxy(settings)
        self.ports: dict[str, int | str] = dict(self.nodes.addresses)
        self.shown = f"{NODES} nodes: {', '.join(self.nodes.addresses.values())}"

    def _proxy(self, settings: Settings) -> ProxiedLinks:
        ports = {}
        for node in self.nodes.ids:
            place = self.nodes.place(node)
            inner = place.port + NODES
            if not is_free(inner):
                raise ClusterError(
                    f"port {inner}, which {node} needs behind the link proxy, is in use"
                )
            self.nodes.launch[node].flags += ["--peers-port", str(inner)]
            ports[node] = (place.peer_port, inner)
        markers = {node: str(self.nodes.place(node).config) for node in self.nodes.ids}
        return ProxiedLinks(ports, settings.folder / "links.log", f"{settings.seed}/links", markers)

    def start(self) -> None:
        """Start all processes. Raises OSError, ClusterError, LinksFailed, CannotInject."""
        if self.links is not None:
            self.links.start()
        if isinstance(self.links, Namespaces):
            for node, launch in self.nodes.launch.items():
                launch.before = self.links.inside(node)
        self.nodes.start(*self.nodes.ids)

    def require_credentials(self) -> None:
        """Require credentials from now on if the run is secure. Raises CannotRun."""
        if not self.connect.secure:
            return
        address = self.nodes.addresses[self.nodes.ids[0]]
        connection = self.connect.connection(address, RESPONSE_TIMEOUT)
        try:
            headers = {"Content-Type": "application/json"}
            connection.request("POST", "/v1/access:begin", b'{"identity": "chaos"}', headers)
            credential = json.loads(connection.getresponse().read())["credential"]
        except (OSError, HTTPException, ValueError, KeyError) as error:
            raise CannotRun(f"{address} did not issue a credential: {error!r}") from error
        finally:
            connection.close()
        self.connect = replace(self.connect, credential=credential)

    def ended(self) -> str | None:
        """Describe a node that exited unexpectedly, including its last log line."""
        for node, code in self.nodes.ended().items():
            message = last_line(self.nodes.place(node).log)
            return f"{node} exited unexpectedly ({describe_end(code)}): {message}"
        return None

    def stop(self, timeout: float = STOP_TIMEOUT) -> None:
        """Stop all processes, giving the nodes `timeout` seconds to exit cleanly."""
        self.nodes.stop(timeout=timeout)
        if self.links is not None:
            self.links.stop()

    def kill_now(self) -> None:
        """Kill all processes without waiting; safe in a signal handler."""
        self.nodes.kill_now()
        if self.links is not None:
            self.links.kill_now()


def _move(places: dict[str, NodeLayout], addresses: dict[str, str]) -> dict[str, str]:
    """Rewrite the addresses in all configurations and return each node's client address."""
    for node, place in places.items():
        text = place.config.read_text(encoding="utf-8")
        for other, address in addresses.items():
            for known in (places[other].peer, places[other].http):
                text = text.replace(f'"{known}"', f'"{known.replace(HOST, address)}"')
        text = text.replace(f'host = "{HOST}"', f'host = "{addresses[node]}"')
        write_whole(place.config, text)
    return {node: place.http.replace(HOST, addresses[node]) for node, place in places.items()}
