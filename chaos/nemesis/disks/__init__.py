"""Disk faults.

- `io`: failing or slow syncs and reads, and hung or full disks.
- `corruption`: flipped bits in the files of a stopped node.
- `power`: power cuts that drop unsynced writes.
- `tmpfs`: a real file system that fills up; needs root.
"""

from __future__ import annotations

from chaos.nemesis.disks.corruption import FlippedJournal, FlippedSnapshot
from chaos.nemesis.disks.io import (
    FailedSync,
    FlippedRead,
    FullDisk,
    HungDisk,
    ReadError,
    SlowSync,
    StalledSync,
)
from chaos.nemesis.disks.power import PowerCut, PowerCutAll
from chaos.nemesis.disks.tmpfs import FullTmpfs
from chaos.nemesis.fault import Fault

DISKS: tuple[type[Fault], ...] = (
    FailedSync,
    SlowSync,
    StalledSync,
    HungDisk,
    FullDisk,
    ReadError,
    FlippedRead,
    FlippedJournal,
    FlippedSnapshot,
    FullTmpfs,
    PowerCut,
    PowerCutAll,
)
