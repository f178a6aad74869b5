"""The administrator of a cluster with access control, for tests of etcd clients."""

from __future__ import annotations

from click.testing import CliRunner

from raftcoord.cli import main
from tests.contrib.etcd.nodes import EtcdNodes


class Administrator:
    """The holder of the first credential of a cluster."""

    def __init__(self, nodes: EtcdNodes) -> None:
        self.nodes, self.ca = nodes, nodes.connect.ca
        addresses = ",".join(map(nodes.connect.url, nodes.addresses.values()))
        self._variables = {"RAFTCOORD_NODES": addresses, "RAFTCOORD_CA": self.ca}
        self._variables["RAFTCOORD_CREDENTIAL"] = self.run("access", "begin")

    def run(self, *words: str) -> str:
        """Return the output of `raftcoord WORDS`."""
        result = CliRunner().invoke(main, words, env=self._variables)
        assert result.exit_code == 0, result.output
        return result.stdout.strip()

    def allow(self, identity: str, *prefixes: str) -> None:
        """Create an identity that may write the keys with these prefixes."""
        self.run("access", "role", identity, *(f"--allow=write keys {one}" for one in prefixes))
        self.run("access", "identity", identity, "--role", identity)
