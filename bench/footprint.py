"""Peak memory and disk space of nodes whose budget is full: `python3 -m bench.footprint 32MiB`.

It checks the formulas in docs/operate/capacity.md. A client fills the budget of three nodes with
keys and rewrites them as fast as it can. Meanwhile one follower is paused until it needs a
snapshot, so that it holds two states while the leader keeps the log for it.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from cluster import bootstrap

if __name__ == "__main__":
    bootstrap.enter("runtime")

from bench.folders import DATA, data_folder
from bench.systems.nodes import HOST, fetch_json, running
from bench.systems.raftcoord import Raftcoord
from raftcoord.client import Client
from raftcoord.errors import LimitReached
from raftcoord.server.operations.health.memory_limit import memory_needed
from raftcoord.shared.inputs import parse_size

MIB = 1 << 20
SAMPLING = 0.2
"""Seconds between two measurements."""
PER_COMMIT = 500_000
"""Bytes of values in one commit, which has at most 128 keys."""
SETTINGS = "[raft]\nelection_timeout = 5\n"
"""The three nodes and their snapshots compete for this machine's cores."""


def disk_needed(budget: int) -> int:
    """Return the bytes of disk space that the manual asks for."""
    return 128 * MIB + budget * 7 // 2


def _size_of(folder: Path) -> int:
    size = 0
    for file in (*folder.rglob("journal-*"), *folder.rglob("snapshot-*")):
        with suppress(FileNotFoundError):
            size += file.stat().st_size
    return size


@contextmanager
def _peaks(system: Raftcoord) -> Iterator[dict[str, int]]:
    """Yield the highest bytes of memory and disk of any node, which a thread keeps up to date."""
    peaks, done = {"memory": 0, "disk": 0}, threading.Event()

    def sample() -> None:
        while not done.wait(SAMPLING):
            for child in (node.child for node in system.nodes):
                peaks["memory"] = max(peaks["memory"], int(child.resident_with_children() * MIB))
                peaks["disk"] = max(peaks["disk"], _size_of(system.folder / child.name))

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield peaks
    finally:
        done.set()
        thread.join()


def _write(client: Client, size: int, keys: int) -> int:
    """Write values of `size` bytes to that many keys, or until the budget is full; return them."""
    at_once = max(1, min(PER_COMMIT // size, 128))
    for first in range(0, keys, at_once):
        try:
            client.keys.commit({f"key/{first + n}": os.urandom(size) for n in range(at_once)})
        except LimitReached:
            return first
    return keys


def measure(folder: Path, budget: int, size: int) -> dict[str, int]:
    """Return the peaks of nodes with this budget, for values of `size` bytes."""
    system = Raftcoord(folder / "nodes", SETTINGS)
    with running([system]), _peaks(system) as peaks:
        leader, (follower, _) = system.roles()
        limits = b'{"memory": %d, "keys": %d}' % (budget, budget)
        assert fetch_json("POST", leader.port, "/v1/budget", limits) is not None
        with Client(f"{HOST}:{leader.port}", retry_timeout=300) as client:
            keys = _write(client, size, budget // size)
            follower.child.signal(signal.SIGSTOP)
            try:
                _write(client, size, keys)
            finally:
                follower.child.signal(signal.SIGCONT)
            _write(client, size, keys)
        system.settle()
    return peaks


def main(arguments: Sequence[str]) -> int:
    """Print the peaks beside the formulas. Return 1 if one is exceeded."""
    parser = argparse.ArgumentParser(prog="python3 -m bench.footprint", description=__doc__)
    parser.add_argument("budget", type=parse_size, help="such as 32MiB")
    parser.add_argument("--value", type=int, default=100_000, help="bytes of each value")
    options = parser.parse_args(arguments)
    if not options.budget or options.value < 1:
        parser.error("the budget must be a size such as 32MiB, and a value at least 1 byte")
    with data_folder(DATA) as folder:
        peaks = measure(folder, options.budget, options.value)
    allowed = {"memory": memory_needed(options.budget), "disk": disk_needed(options.budget)}
    for name, peak in peaks.items():
        print(f"{name}: {peak // MIB} MiB of {allowed[name] // MIB} MiB")
    return int(any(peaks[name] > allowed[name] for name in peaks))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
