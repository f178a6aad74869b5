"""Three raftcoord nodes, configured as a user would: by TOML file, with default limits."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path

import raftcoord
from bench.systems.nodes import Node, System, View, fetch_json
from cluster.environment import ROOT
from cluster.harness.child import Child
from cluster.harness.nodes import RAFTCOORD, new_cluster


class Raftcoord(System):
    """Three `python -m raftcoord serve` processes.

    Args:
        more: additional TOML configuration.
        source: folder with the `raftcoord` package to run.
    """

    name = "raftcoord"
    protocols: tuple[str, ...] = ("etcd",)
    """Other systems' protocols to serve."""

    def __init__(self, folder: Path, more: str = "", source: Path = ROOT) -> None:
        super().__init__(folder)
        self.source = source
        self._more = more

    @classmethod
    def installed(cls) -> bool:
        return True

    def version(self) -> str:
        return f"raftcoord {getattr(raftcoord, '__version__', 'of this folder')}"

    def _prepare(self, ports: Sequence[int]) -> list[Node]:
        served = [f"{one}_protocol = true\n" for one in self.protocols]
        settings = f"[http]\n{''.join(served)}{self._more}"
        with new_cluster(self.folder, port=ports[0], settings=settings) as folder:
            places = folder.nodes()
        return [
            Node(Child(at.id, self._command(at.id, "--init"), at.log, self.source), at.port)
            for at in places
        ]

    def _after_first_start(self) -> None:
        for node in self.nodes:
            node.child.command = self._command(node.child.name)

    def _command(self, name: str, *more: str) -> list[str]:
        config = str(self.folder / f"{name}.toml")
        return [*RAFTCOORD, "serve", "--config", config, *more]

    def view(self, node: Node) -> View | None:
        status = fetch_json("GET", node.port, "/v1/status", ca=self.ca)
        if not isinstance(status, dict) or not status.get("leader"):
            return None
        return View(str(status["node"]), str(status["leader"]), status["revision"], status["term"])

    def add_identity(self, name: str) -> str:
        send = partial(self._administer, self.settle())
        if not self._administrator:
            begun = send("POST", "/v1/access:begin", {"identity": "root"})
            self._administrator = f"Bearer {begun['credential']}"
        send("PUT", f"/v1/roles/{name}", {"rules": [{"verb": "write", "kind": "locks"}]})
        send("PUT", f"/v1/identities/{name}", {"roles": [name]})
        return f"Bearer {send('POST', f'/v1/identities/{name}/credentials', {})['credential']}"
