"""Partitions with real packet loss, using one network namespace per node.

    node n1 ─ veth ┐                        ┌ veth ─ the runner and the clients
    node n2 ─ veth ┼─ bridge, in the hub's ─┘        (the machine's own namespace)
    node n3 ─ veth ┘  namespace

This needs root and iproute2, but neither nftables nor netem, which many kernels lack. The receiver
drops packets by source with policy routing (`ip rule … blackhole`, ip-rule(8)), so the sender sees
no error. The rule for local addresses is moved from preference 0 to after these rules.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from random import Random

from chaos.nemesis import namespace
from chaos.nemesis.links import Links, Pair, Rule
from chaos.nemesis.namespace import Namespace
from cluster.harness.child import stop_all

LOCAL = 10
"""Preference of the rule for local addresses; the blackhole rules use DROP."""
DROP = 1


def unsupported_reason() -> str | None:
    """Return why this machine cannot create network namespaces, or None if it can."""
    return namespace.unsupported_reason("net", "ip")


class Namespaces(Links):
    """The network namespaces of a run.

    Args:
        nodes: each gets a namespace and an address.
        log: file for the tools' errors.

    Attributes:
        addresses: each node's IP address, reachable after `start`.
    """

    def __init__(self, nodes: Iterable[str], log: Path) -> None:
        super().__init__(nodes)
        # RFC 2544 reserves 198.18.0.0/15 for network tests.
        self._net = f"198.18.{Random().randrange(1, 255)}"
        self._outer = f"chaos{os.getpid() % 1_000_000:x}"
        self.addresses = {
            node: f"{self._net}.{number}" for number, node in enumerate(self.nodes, 1)
        }
        self._holders = {name: Namespace("net", log) for name in ("hub", *self.nodes)}
        self._dropped: set[Pair] = set()

    def start(self) -> None:
        for holder in self._holders.values():
            holder.start()
        self._ip("hub", "link add br0 type bridge", "link set br0 up")
        hub = self._holders["hub"].pid
        for number, (node, address) in enumerate(self.addresses.items(), 1):
            pid = self._holders[node].pid
            self._ip("", f"link add v{number} netns {hub} type veth peer name eth0 netns {pid}")
            self._ip("hub", f"link set v{number} master br0 up")
            self._ip(
                node,
                "link set lo up",
                f"addr add {address}/24 dev eth0",
                "link set eth0 up",
                f"rule add pref {LOCAL} lookup local",
                "rule del pref 0",
            )
        self._ip("", f"link add {self._outer} type veth peer name up0 netns {hub}")
        self._ip("hub", "link set up0 master br0 up")
        self._ip("", f"addr add {self._net}.254/24 dev {self._outer}", f"link set {self._outer} up")

    def inside(self, node: str) -> list[str]:
        """Return the prefix that runs a command in the node's namespace."""
        return self._holders[node].inside

    def stop(self) -> None:
        stop_all(self._holders.values())

    def _enforce(self, rules: list[Rule]) -> None:
        wanted = {(rule.source, rule.target) for rule in rules if rule.hold}
        for word, pairs in (("add", wanted - self._dropped), ("del", self._dropped - wanted)):
            for source, target in sorted(pairs):
                address = self.addresses[source]
                self._ip(target, f"rule {word} from {address}/32 pref {DROP} blackhole")
        self._dropped = wanted

    def _ip(self, name: str, *commands: str) -> None:
        """Run ip(8) commands in a namespace; the empty name is the host's."""
        inside = self.inside(name) if name else []
        namespace.run([*inside, "ip", "-batch", "-"], "\n".join(commands))
