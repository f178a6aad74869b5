"""The machines of the operator pages: three nodes, a backup host and a workstation."""

import re
import shutil
from pathlib import Path

from cluster.harness.connect import ConnectOptions
from cluster.harness.waiting import wait_for
from raftcoord.client import Client
from raftcoord.commands import LEVELS
from raftcoord.local.data.layout import free_port
from tests.project.hosts.host import Host
from tests.project.hosts.steps import Step, steps_under

NODES = ("n1", "n2", "n3")


class Site:
    """Hosts that an operator sets up by following the manual.

    Attributes:
        files: the working directory of all shells, which stands for copying files between hosts.
        followed: all code blocks that have run.
    """

    def __init__(self, folder: Path) -> None:
        self.folder, self.port = folder, free_port(1)
        self.files = folder / "files"
        self.files.mkdir()
        (self.files / "raftcoord-VERSION-py3-none-any.whl").touch()
        names = enumerate((*NODES, "backup", "workstation"), 1)
        self.hosts = {name: Host(folder / name, number, self.port) for number, name in names}
        self.followed: set[tuple[str, str]] = set()

    def follow(self, page: str, heading: str, *only: str) -> None:
        """Carry out the steps under a heading; with `only`, those for each host on just these."""
        for step in steps_under(page, heading):
            if not only:
                self._carry_out(step, self._hosts_for(step.place))
            elif step.place == "each host":
                self._carry_out(step, list(only))

    def _hosts_for(self, place: str) -> list[str]:
        places = {
            "your workstation": ["workstation"],
            "the backup host": ["backup"],
            "each host": list(NODES),
            "each survivor": list(self._running()),
        }
        return re.findall(r"`(n\d)`", place) or places[place]

    def _carry_out(self, step: Step, names: list[str]) -> None:
        for file in step.files:
            shutil.copy(file, self.files)
        for name in names:
            if step.place == "your workstation":
                self.settle()
            for language, code in step.blocks:
                own = re.sub(r"\bn1\b(?! =)", name, code) if name in NODES else code
                if language == "toml":
                    self.hosts[name].configure(own)
                else:
                    self.hosts[name].run(own, self.files)
        self.followed.update(step.blocks)

    def _running(self) -> dict[str, Host]:
        """Return the hosts on which a node was started."""
        return {name: host for name, host in self.hosts.items() if host.node is not None}

    def settle(self) -> None:
        """Wait until the running nodes form one healthy cluster."""
        running = self._running()

        def is_settled(host: Host) -> bool:
            assert host.node.alive, host.node.log_tail()
            status = self.connect().status(f"{host.address}:{self.port}", 5)
            peers = status.get("peers", {}).values()
            voters = sum(peer["voter"] and peer["connected"] for peer in peers)
            voters += status.get("role") in ("leader", "follower")
            found = (status.get("ready"), status.get("level"), voters)
            return found == (True, LEVELS.highest, len(running))

        wait_for(lambda: all(map(is_settled, running.values())), "a healthy cluster", 120)

    def connect(self, credential: str = "") -> ConnectOptions:
        """Return the options for plain HTTP requests to the nodes."""
        return ConnectOptions(True, str(self.files / "ca.pem"), credential)

    def client(self) -> Client:
        """Return a client with the workstation's variables."""
        shell = self.hosts["workstation"].shell
        nodes, ca, credential = (shell[f"RAFTCOORD_{one}"] for one in ("NODES", "CA", "CREDENTIAL"))
        cluster = shell["RAFTCOORD_CLUSTER_NAME"]
        return Client(nodes, ca=ca, credential=credential, cluster=cluster, retry_timeout=60)

    def lose(self, name: str) -> None:
        """Replace a host by a new, empty one with the same address."""
        lost = self.hosts[name]
        lost.node.kill()
        lost.node.wait()
        shutil.rmtree(lost.root)
        self.hosts[name] = Host(lost.root, NODES.index(name) + 1, self.port)

    def close(self) -> None:
        for host in self._running().values():
            host.node.kill()
            host.node.wait()
