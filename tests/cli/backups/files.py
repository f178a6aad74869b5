"""Valid backups, written without a cluster."""

import os
import time
from pathlib import Path

from raftcoord.consensus.storage.snapshot_file import Encoder, SnapshotMeta
from raftcoord.machine import Machine

DAY = 86_400


def write_backup(
    file: Path, state: Machine | None = None, cluster: str = "orders", days_old: float = 0
) -> Path:
    state = state or Machine()
    meta = SnapshotMeta(cluster, state.applied, 1, b"", state.clock)
    file.write_bytes(b"".join(Encoder().parts(meta, state.pack())))
    os.utime(file, (time.time() - days_old * DAY,) * 2)
    return file
