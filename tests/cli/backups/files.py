"""Valid backups, written without a cluster."""

import os
import time
from pathlib import Path

from raftcoord.consensus.rules.membership import Configuration, encode_configuration
from raftcoord.consensus.storage.snapshot_file import Encoder, SnapshotMeta
from raftcoord.machine import Machine

DAY = 86_400


def write_backup(
    file: Path,
    state: Machine | None = None,
    cluster: str = "orders",
    days_old: float = 0,
    origin: int = 0,
) -> Path:
    state = state or Machine()
    configuration = encode_configuration(Configuration({}, origin=origin)) if origin else b""
    meta = SnapshotMeta(cluster, state.applied, 1, configuration, state.clock)
    file.write_bytes(b"".join(Encoder().parts(meta, state.pack())))
    return backdate(file, days_old)


def backdate(file: Path, days: float) -> Path:
    os.utime(file, (time.time() - days * DAY,) * 2)
    return file
