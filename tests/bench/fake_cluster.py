"""A cluster of stub processes, for testing complete runs."""

import sys
from collections.abc import Sequence
from pathlib import Path

from bench.systems.nodes import Node
from bench.systems.raftcoord import Raftcoord
from cluster.environment import ROOT
from cluster.harness.child import Child


class FakeCluster(Raftcoord):
    """Fake nodes that implement the routes that the benchmark uses."""

    module = "tests.bench.stub"

    def _prepare(self, ports: Sequence[int]) -> list[Node]:
        mine = list(ports[::2])
        peer_list = ",".join(str(port) for port in mine)
        return [
            Node(
                Child(
                    f"n{port}",
                    [sys.executable, "-m", self.module, str(port), peer_list],
                    self.folder / f"{port}.log",
                    ROOT,
                ),
                port,
            )
            for port in mine
        ]

    def _after_first_start(self) -> None:
        (self.folder.parent.parent / "pids").write_text(
            " ".join(str(node.child.pid) for node in self.nodes), encoding="ascii"
        )


def alive(pid: int) -> bool:
    try:
        state = Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()[0]
    except OSError:
        return False
    return state != "Z"
