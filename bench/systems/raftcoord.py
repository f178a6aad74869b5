"""Three raftcoord nodes, configured as a user would: by TOML file, with every default."""

from __future__ import annotations

import secrets
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import raftcoord
from bench.systems.nodes import HOST, Node, System, View, fetch_json
from bench.systems.processes import ROOT, Child

NO_OVERLOAD_CONTROL = "[limits]\ntarget_latency = 60\n"
"""Configuration that disables overload rejection. All releases accept this key."""


class Raftcoord(System):
    """Three `python -m raftcoord serve` processes.

    Args:
        more: additional TOML configuration.
        source: folder with the `raftcoord` package to run.
    """

    name = "raftcoord"
    http_keys = ""
    """Additional lines for the table `http`."""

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
        secret = self.folder / "secret"
        secret.write_text(secrets.token_hex(32), encoding="ascii")
        secret.chmod(0o600)
        members = [
            (f"n{number}", http, peer)
            for number, (http, peer) in enumerate(zip(ports[::2], ports[1::2], strict=True), 1)
        ]
        table = "".join(
            f'[cluster.members.{name}]\npeer = "{HOST}:{peer}"\nhttp = "{HOST}:{http}"\n'
            for name, http, peer in members
        )
        for name, http, peer in members:
            (self.folder / f"{name}.toml").write_text(
                f'[node]\nid = "{name}"\ndata = "{self.folder / name}"\n'
                f'[http]\nhost = "{HOST}"\nport = {http}\n{self.http_keys}'
                f'[peers]\nhost = "{HOST}"\nport = {peer}\nsecret_file = "{secret}"\n'
                f'[cluster]\nname = "bench"\n{table}{self._more}',
                encoding="utf-8",
            )
        return [Node(self._child(name, "--init"), http) for name, http, _ in members]

    def _after_first_start(self) -> None:
        for node in self.nodes:
            node.child.start_again_as(self._command(node.child.name))

    def _child(self, name: str, *more: str) -> Child:
        return Child(name, self._command(name, *more), self.folder / f"{name}.log", self.source)

    def _command(self, name: str, *more: str) -> list[str]:
        config = str(self.folder / f"{name}.toml")
        return [sys.executable, "-m", "raftcoord", "serve", "--config", config, *more]

    def view(self, node: Node) -> View | None:
        status = fetch_json("GET", node.port, "/v1/status", ca=self.ca)
        if not isinstance(status, dict) or not status.get("leader"):
            return None
        return View(str(status["node"]), str(status["leader"]), int(status["revision"]))

    def add_identity(self, name: str) -> str:
        send = partial(self._administer, self.settle())
        if not self._administrator:
            begun = send("POST", "/v1/access:begin", {"identity": "root"})
            self._administrator = f"Bearer {begun['credential']}"
        send("PUT", f"/v1/roles/{name}", {"rules": [{"verb": "write", "kind": "locks"}]})
        send("PUT", f"/v1/identities/{name}", {"roles": [name]})
        return f"Bearer {send('POST', f'/v1/identities/{name}/credentials', {})['credential']}"
