"""Partitions with real packet loss, using one network namespace per node.

    node n1 ─ veth ┐                        ┌ veth ─ the runner and the clients
    node n2 ─ veth ┼─ bridge, in the hub's ─┘        (the machine's own namespace)
    node n3 ─ veth ┘  namespace

This needs root and iproute2, but neither nftables nor netem, which many kernels lack. The receiver
drops packets by source with policy routing (`ip rule … blackhole`, ip-rule(8)), so the sender sees
no error. The rule for local addresses is moved from preference 0 to after these rules.

Each namespace is held by a process that dies with the runner. Its links and addresses go with it,
so no cleanup is needed.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path
from random import Random

from chaos.nemesis.fault import CannotInject, Rule
from cluster.processes import spawn

TIMEOUT = 10.0
LOCAL = 10
"""Preference of the rule for local addresses; the blackhole rules use DROP."""
DROP = 1
TOOLS = ("ip", "nsenter", "unshare")
Pair = tuple[str, str]


def unsupported_reason() -> str | None:
    """Return why this machine cannot create namespaces, or None if it can."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    for tool in TOOLS:
        if shutil.which(tool) is None:
            return f"network namespaces need `{tool}`, which is not installed"
    return None


class Namespaces:
    """The network namespaces of a run.

    Args:
        nodes: each gets a namespace and an address.
        log: file for the tools' errors.

    Attributes:
        addresses: each node's IP address, reachable after `start`.
    """

    def __init__(self, nodes: Iterable[str], log: Path) -> None:
        self.nodes = tuple(nodes)
        self._log = log
        # RFC 2544 reserves 198.18.0.0/15 for network tests.
        self._net = f"198.18.{Random().randrange(1, 255)}"
        self._outer = f"chaos{os.getpid() % 1_000_000:x}"
        self.addresses = {
            node: f"{self._net}.{number}" for number, node in enumerate(self.nodes, 1)
        }
        self._holders: dict[str, subprocess.Popen[bytes]] = {}
        self._rules_by_owner: dict[object, tuple[Rule, ...]] = {}
        self._dropped: set[Pair] = set()

    def start(self) -> None:
        """Create the namespaces. Raises OSError or CannotInject."""
        for name in ("hub", *self.nodes):
            self._holders[name] = spawn(
                ["unshare", "--net", "sleep", "infinity"], Path("/"), self._log
            )
        for name in self._holders:
            self._until_apart(name)
        self._ip("hub", "link add br0 type bridge", "link set br0 up")
        hub = self._holders["hub"].pid
        for number, (node, address) in enumerate(self.addresses.items(), 1):
            holder = self._holders[node].pid
            self._ip("", f"link add v{number} netns {hub} type veth peer name eth0 netns {holder}")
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
        return ["nsenter", f"--net=/proc/{self._holders[node].pid}/ns/net"]

    def stop(self) -> None:
        """Remove the namespaces; safe without `start`."""
        self.kill_now()
        for holder in self._holders.values():
            holder.wait()
        self._holders.clear()

    def kill_now(self) -> None:
        """Remove the namespaces without waiting; safe in a signal handler."""
        for holder in self._holders.values():
            if holder.returncode is None:
                with contextlib.suppress(ProcessLookupError):
                    holder.kill()

    def apply_rules(self, owner: object, rules: Iterable[Rule]) -> None:
        """Drop packets on the held links until `heal(owner)`. Raises CannotInject."""
        self._rules_by_owner[owner] = tuple(rules)
        self._update()

    def heal(self, owner: object) -> None:
        """Remove the owner's rules. Raises CannotInject."""
        self._rules_by_owner.pop(owner, None)
        self._update()

    def pairs(self, *nodes: str) -> list[Pair]:
        """Return the directed links that touch these nodes, or all links if none are given."""
        both = itertools.permutations(self.nodes, 2)
        return [pair for pair in both if not nodes or set(pair) & set(nodes)]

    def _update(self) -> None:
        rules = itertools.chain.from_iterable(self._rules_by_owner.values())
        wanted = {(rule.source, rule.target) for rule in rules if rule.hold}
        for word, pairs in (("add", wanted - self._dropped), ("del", self._dropped - wanted)):
            for source, target in sorted(pairs):
                address = self.addresses[source]
                self._ip(target, f"rule {word} from {address}/32 pref {DROP} blackhole")
        self._dropped = wanted

    def _until_apart(self, name: str) -> None:
        """Wait until the holder process has entered its namespace."""
        ours = os.readlink("/proc/self/ns/net")
        until = time.monotonic() + TIMEOUT
        holder = self._holders[name]
        while os.readlink(f"/proc/{holder.pid}/ns/net") == ours:
            if holder.poll() is not None or time.monotonic() > until:
                raise CannotInject(f"cannot create a network namespace; see {self._log}")
            time.sleep(0.005)

    def _ip(self, name: str, *commands: str) -> None:
        """Run ip(8) commands in a namespace; the empty name is the host's."""
        inside = self.inside(name) if name else []
        ended = subprocess.run(
            [*inside, "ip", "-batch", "-"],
            input="\n".join(commands),
            capture_output=True,
            text=True,
            check=False,
            timeout=TIMEOUT,
        )
        if ended.returncode != 0:
            message = " ".join(ended.stderr.split())
            raise CannotInject(f"`ip {'; '.join(commands)}` failed: {message}")
