"""A node that counts where its processor time goes: `… COUNTS serve --config FILE`.

Every millisecond of processor time the kernel interrupts it (setitimer(2), ITIMER_PROF), and the
time since the last interruption is put down to the innermost file of ours that is at work. On
SIGUSR2 the sums are written to COUNTS, in seconds by part. Python hears a signal behind the C code
that it came in: what a function of ours calls counts as its work, and what the event loop did
before it called one counts as the loop's.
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
    "aiohttp/": "front door: reading requests, writing answers",
    "raftcoord/server/": "front door: reading requests, writing answers",
    "raftcoord/commands/": "commands: packing and unpacking",
    "raftcoord/machine/": "state machine: applying entries",
    "raftcoord/consensus/storage/": "journal: writing entries",
    "raftcoord/consensus/transport/": "between nodes: packing, sending, receiving",
    "raftcoord/consensus/messages": "between nodes: packing, sending, receiving",
    "raftcoord/consensus/": "Raft: appending, counting, committing",
}
"""Beginning of a file's path → part; the first that fits."""
_RESUME = dis.opmap["RESUME"]


def part_of(frame: FrameType | None) -> str:
    """The part that was at work where the innermost frame is this one."""
    if frame is not None and frame.f_code.co_code[frame.f_lasti] == _RESUME:
        outer = frame.f_back
        if outer is None or _part(outer) in {None, LOOP}:
            return LOOP  # it was only just called: the time before is the loop's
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
    """Adds up seconds by part."""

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
