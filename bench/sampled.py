"""A node with a sampling profiler. Arguments: COUNTS serve --config FILE.

The kernel interrupts the node after each millisecond of processor time (setitimer(2), ITIMER_PROF).
The elapsed time is attributed to the innermost frame that belongs to a known part. SIGUSR2 writes
the seconds per part to the file COUNTS.

Python handles a signal only after the running C code returns. C code therefore counts for its
Python caller, and the event loop's work before a callback counts for the loop.
"""

from __future__ import annotations

import dis
import json
import os
import signal
import sys
import time
from collections import defaultdict
from pathlib import Path
from types import FrameType

INTERVAL = 0.001
LOOP = "event loop: sockets and callbacks"
THREADS = "other threads: syncing the journal"
PARTS = {
    "raftcoord/server/process.py": LOOP,
    "aiohttp/": "HTTP: reading requests, writing responses",
    "raftcoord/server/": "HTTP: reading requests, writing responses",
    "raftcoord/commands/": "commands: packing and unpacking",
    "raftcoord/machine/": "state machine: applying entries",
    "raftcoord/consensus/storage/": "journal: writing entries",
    "raftcoord/consensus/transport/": "between nodes: packing, sending, receiving",
    "raftcoord/consensus/messages": "between nodes: packing, sending, receiving",
    "raftcoord/consensus/": "Raft: appending, counting, committing",
}
"""The part for each path prefix. The first match wins."""
_RESUME = dis.opmap["RESUME"]


def part_of(frame: FrameType | None) -> str:
    """Return the part to which a sample in this frame is attributed."""
    if frame is not None and frame.f_code.co_code[frame.f_lasti] == _RESUME:
        outer = frame.f_back
        if outer is None or _part(outer) in {None, LOOP}:
            return LOOP  # the function has only just started, so the loop used the time
    while frame is not None:
        found = _part(frame)
        if found is not None:
            return found
        frame = frame.f_back
    return LOOP


def _part(frame: FrameType) -> str | None:
    path = frame.f_code.co_filename
    for beginning, part in PARTS.items():
        if f"/{beginning}" in path:
            return part
    return None


class Sampler:
    """Accumulator of processor seconds per part."""

    def __init__(self, counts: Path) -> None:
        self._counts = counts
        self._seconds: defaultdict[str, float] = defaultdict(float)
        self._last = time.thread_time()

    def start(self) -> None:
        signal.signal(signal.SIGPROF, self._take)
        signal.signal(signal.SIGUSR2, self._write)
        signal.setitimer(signal.ITIMER_PROF, INTERVAL, INTERVAL)

    def _take(self, number: int, frame: FrameType | None) -> None:
        now = time.thread_time()
        self._seconds[part_of(frame)] += now - self._last
        self._last = now

    def _write(self, number: int, frame: FrameType | None) -> None:
        threads = time.process_time() - time.thread_time()
        whole = self._counts.with_suffix(".part")
        whole.write_text(json.dumps({**self._seconds, THREADS: threads}), encoding="utf-8")
        os.replace(whole, self._counts)


if __name__ == "__main__":
    from raftcoord.cli import main

    Sampler(Path(sys.argv.pop(1))).start()
    main(prog_name="raftcoord")
