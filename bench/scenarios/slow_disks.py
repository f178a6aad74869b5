"""Time without writes after the leader is killed, while both followers' syncs are slow.

strace delays the system calls, so the method is the same for every system. It needs the permission
to trace the nodes, which root has.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from bench.errors import BenchError
from bench.load.dialects import DIALECTS
from bench.scenarios.failover import Failover, fail_leader
from bench.scenarios.scenario import Case, Plan
from bench.systems.nodes import Node
from cluster.harness.waiting import wait_for

SYNCS = {f"{seconds:g} s per sync": seconds for seconds in (0.05, 0.2, 0.45, 0.7)}
_CALLS = "fsync,fdatasync,pwritev2"
"""The system calls that sync. raftcoord uses the last one only with `RWF_DSYNC`."""


@contextmanager
def _slow_syncs(seconds: float, nodes: Sequence[Node]) -> Iterator[None]:
    if shutil.which("strace") is None:
        raise BenchError("slow_disks needs strace: apt-get install strace")
    pids = [node.child.pid for node in nodes]
    command = ["strace", "-fqq", "-o", os.devnull, "-e", f"trace={_CALLS}"]
    command += ["-e", f"inject={_CALLS}:delay_enter={seconds * 1e6:.0f}"]
    with subprocess.Popen([*command, *(f"-p{pid}" for pid in pids)]) as strace:

        def is_attached() -> bool:
            if strace.poll() is not None:
                raise BenchError("strace cannot trace the nodes; run slow_disks as root")
            threads = (file for pid in pids for file in Path(f"/proc/{pid}").glob("task/*/status"))
            return all(f"TracerPid:\t{strace.pid}\n" in file.read_text() for file in threads)

        try:
            wait_for(is_attached, "strace traces the followers")
            yield
        finally:
            strace.terminate()


class SlowDisks(Failover):
    name = "slow_disks"
    title = "loss of the leader to the next accepted write, on slow disks"

    def cases(self, plan: Plan) -> Iterator[Case]:
        for label, seconds in SYNCS.items():
            slow = partial(_slow_syncs, seconds)
            fail = partial(fail_leader, False, meanwhile=slow, step=seconds / 5)
            yield Case(label, dict.fromkeys(DIALECTS, fail), times=plan.kills)
