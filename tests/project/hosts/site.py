"""The machines of the operator pages, at the pages' own addresses.

A site needs a network namespace of its own, so `run_isolated` runs each scenario in a new process.
"""

import compileall
import importlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from chaos.nemesis import namespace
from cluster.harness.connect import ConnectOptions
from raftcoord.client import Client
from tests.project.hosts.host import Host, Shell, install_on_workstation, workstation
from tests.project.hosts.steps import DOCS, Step, steps_under
from tests.project.runner import ROOT

NODES = ("n1", "n2", "n3")
WHEEL = "raftcoord-VERSION-py3-none-any.whl"
_ADDRESSES = {name: f"10.0.0.{number}" for number, name in enumerate((*NODES, "n4", "backup"), 1)}


class Site:
    """Bare hosts and a workstation, which an operator sets up by following the manual.

    Attributes:
        followed: all code blocks that have run.
        commands: the number of commands in them, on all hosts.
        edits: the number of files that they have had the operator edit or copy.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        bridge = "link add br0 type bridge\naddr add 10.0.0.9/24 dev br0\nlink set br0 up"
        namespace.run(["ip", "-batch", "-"], f"link set lo up\n{bridge}")
        self.workstation = workstation(folder)
        self.use_build(ROOT)
        self._hosts: dict[str, Host] = {}
        for name in _ADDRESSES:
            self._boot(name)
        self.followed: set[tuple[str, str]] = set()
        self.commands = self.edits = 0

    def __getitem__(self, name: str) -> Host:
        return self._hosts[name]

    def use_build(self, source: Path) -> None:
        """Let the workstation run the package in this folder, and let its wheel install it."""
        install_on_workstation(self.folder, source)
        build = self.folder / "builds" / source.name
        if not build.exists():
            shutil.copytree(source / "raftcoord", build / "raftcoord")
            compileall.compile_dir(build, quiet=1)  # the service's user cannot
            namespace.run(["chmod", "-R", "a+rX", str(build.parent)])
        (self.workstation.home / WHEEL).write_text(source.name)

    def follow(self, page: str, heading: str, n1: str = "n1", docs: Path = DOCS) -> None:
        """Carry out the steps under a heading; `n1` takes the place of that node."""
        for step in steps_under(page, heading, docs):
            self.carry_out(step, n1)

    def carry_out(self, step: Step, n1: str = "n1") -> None:
        """Carry out a step on the hosts that it names."""
        named = re.findall(r"`(n\d)`", step.place)
        places = {
            "your workstation": [n1],
            "`n1`": [n1],
            "the backup host": ["backup"],
            "each host": NODES,
            "each survivor": [name for name, host in self._hosts.items() if host.node],
        }
        for name in places.get(step.place, named):
            shell = self.workstation if step.place == "your workstation" else self[name]
            example = named[0] if named else "n1"
            for language, code in step.blocks:
                own = re.sub(rf"\b{example}\b(?! =)", name, code) if name != "backup" else code
                if language == "toml":
                    self[name].configure(own)
                    self.edits += 1
                else:
                    self._copy_files(shell, own, step)
                    shell.run(own)
                    self.commands += len(re.findall(r"(?<!&&)\n|;|&&|\||\$\(", own))
        self.followed.update(step.blocks)

    def _copy_files(self, shell: Shell, code: str, step: Step) -> None:
        """Copy the workstation's files that a host's commands name, unless scp has done so."""
        used = (self.workstation.home / word for word in re.findall(r"[\w.-]+", code))
        for file in filter(Path.is_file, (*used, *step.files)):
            copy = shell.home / file.name
            if not copy.exists() or copy.read_bytes() != file.read_bytes():
                shutil.copy(file, copy)
                self.edits += 1

    def credential(self) -> str:
        """Return the credential of the workstation's shell."""
        variables = self.workstation.variables
        file = variables.get("RAFTCOORD_CREDENTIAL_FILE")
        return variables.get("RAFTCOORD_CREDENTIAL") or Path(file).read_text().strip()

    def request(
        self, credential: str, method: str, path: str, body: object = None, node: str = "n1"
    ) -> tuple[int, str]:
        """Return the status and body of a node's response."""
        options = ConnectOptions(True, self.workstation.variables["RAFTCOORD_CA"], credential)
        status, content = options.request(
            method, f"{_ADDRESSES[node]}:8080", path, body, timeout=60
        )
        return status, content.decode()

    def client(self) -> Client:
        """Return a client with the workstation's variables."""
        names = ("NODES", "CA", "CLUSTER_NAME")
        nodes, ca, cluster = (self.workstation.variables[f"RAFTCOORD_{one}"] for one in names)
        return Client(nodes, ca=ca, credential=self.credential(), cluster=cluster, retry_timeout=60)

    def settle(self) -> None:
        """Wait until all members are healthy voters."""
        self.workstation.run("raftcoord cluster can-stop --wait 2m")

    def lose(self, name: str) -> None:
        """Replace a host by a bare one with the same address."""
        self._hosts.pop(name).destroy()
        self._boot(name)

    def _boot(self, name: str) -> None:
        self._hosts[name] = Host(self.folder, _ADDRESSES[name])

    def journals(self) -> str:
        """Return the end of each node's log."""
        return "\n".join(f"{name}:\n{host.journal[-1500:]}" for name, host in self._hosts.items())


def run_isolated(scenario: Callable[[Site], None], folder: Path) -> None:
    """Run a scenario in new namespaces, with which all its processes, mounts and links end."""
    pytest.importorskip("cryptography")
    for kind, tool in (("net", "ip"), ("mount", "setpriv"), ("mount", "runuser")):
        if sys.platform != "linux" or namespace.unsupported_reason(kind, tool):
            pytest.skip("needs root, network and mount namespaces, iproute2 and util-linux")
    isolate = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    program = [sys.executable, "-m", __name__, scenario.__module__, scenario.__name__, folder]
    environment = {name: it for name, it in os.environ.items() if not name.startswith("RAFTCOORD_")}
    # The shell is the namespace's first process, which must reap the services.
    done = subprocess.run(
        [*isolate, "bash", "-c", '"$@"; exit $?', "bash", *program],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        timeout=850,
    )
    assert done.returncode == 0, done.stdout + done.stderr


if __name__ == "__main__":
    os.umask(0o022)
    site = Site(Path(sys.argv[3]))
    try:
        getattr(importlib.import_module(sys.argv[1]), sys.argv[2])(site)
    finally:
        print(site.journals())
