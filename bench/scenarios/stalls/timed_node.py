"""A node that records the long turns of its event loop. Arguments: TURNS serve --config FILE.

A timer fires in every turn, at most once per millisecond. The processor time of the loop's thread
between two firings is the time for which the node could not have sent a heartbeat. Each time above
`SHORTEST` becomes a line of the file TURNS.
"""

from __future__ import annotations

import asyncio
import sys
import time
from pathlib import Path
from typing import Any

INTERVAL = 0.001
SHORTEST = 0.002
IDLE_QUEUE = 5.0
"""Seconds after which a node drops an unused queue of runs, in place of a minute."""


def record_turns(file: Path, before: float) -> None:
    """Record the turn that began at the processor time `before`, and all later ones."""
    now = time.thread_time()
    if now - before > SHORTEST:
        with file.open("a", encoding="ascii") as turns:
            turns.write(f"{now - before}\n")
    asyncio.get_running_loop().call_later(INTERVAL, record_turns, file, now)


if __name__ == "__main__":
    from raftcoord.cli import main
    from raftcoord.consensus.raft import retention
    from raftcoord.server.gateway.gateway import Gateway
    from raftcoord.server.runs import due_runs

    turns_file, open_gateway = Path(sys.argv.pop(1)), Gateway.open

    def open_and_record(*arguments: Any) -> None:
        open_gateway(*arguments)
        record_turns(turns_file, time.thread_time())

    Gateway.open = open_and_record  # type: ignore[method-assign,assignment]
    # The leader must not keep its log for a stopped follower, which is to load a snapshot.
    retention.SILENCE = 0.0  # type: ignore[misc]
    due_runs.IDLE_QUEUE = IDLE_QUEUE  # type: ignore[misc]
    main(prog_name="raftcoord")
