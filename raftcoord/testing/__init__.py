"""An in-memory cluster for your tests, with controllable time and faults.

The real state machine and HTTP server run in the test process, without disks, peers or a real
clock. For pytest, use the fixtures `raftcoord_cluster` and `raftcoord_client`.

- `cluster`: `MemoryCluster`.
- `plugin`: the pytest fixtures and settings.
- `plain_imports`: keeps pytest from compiling raftcoord's modules again.
- `worker_pass`: the function of the fixture `raftcoord_work`.
- `one_cluster`: the cluster of a whole test run.
- `rising_tokens`: clusters whose tokens exceed those of earlier tests.
- `server`, `node`: the in-memory server and its stand-in for Raft.
- `waits`: the end of waits for locks in real time.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from raftcoord.testing.cluster import MemoryCluster
else:

    def __getattr__(name: str) -> object:
        """Import the server lazily, because pytest imports this package in every run."""
        if name != "MemoryCluster":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from raftcoord.testing.cluster import MemoryCluster

        return MemoryCluster


__all__ = ["MemoryCluster"]
