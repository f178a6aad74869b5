"""When a running node writes the marks of its journal."""

import asyncio

import pytest

from chaos.simulation.runtime.disk import SimDisk
from raftcoord.consensus.node import Node
from raftcoord.consensus.storage import marks
from tests.consensus.harness.lockstep import Log
from tests.consensus.node.node_helpers import LoopEnvironment, proposed, settings, until


def test_a_node_marks_its_start_its_progress_and_its_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(marks, "RENEWAL", 0.01)
    disk = SimDisk()

    def present() -> list[str]:
        return [name for name in disk.list("data/n1/journal") if not name.startswith("journal-")]

    async def run() -> None:
        node = Node(settings("init"), Log(), LoopEnvironment(disk))
        await node.start()
        at_start = present()
        assert [name.partition("-")[0] for name in at_start] == ["running", "running"]
        await until(lambda: node.leads)
        await proposed(node, b"value")
        await until(lambda: present() != at_start)
        await node.stop()
        assert [name.partition("-")[0] for name in present()] == ["running", "stopped"]

    asyncio.run(run())
