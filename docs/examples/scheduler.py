"""A scheduler with one leader and a fenced checkpoint.

Call `schedule` on several machines. The leader runs the job and keeps its place in a key. If it
dies or stalls, the next leader continues there.

    raftcoord local up --detach
    python scheduler.py
"""

import logging
import multiprocessing
import os
import signal
import sys
import time
from collections.abc import Callable
from itertools import pairwise
from multiprocessing.connection import Connection

from raftcoord.client import Client, GuardFailed, LockLost, OutcomeUnknown, Unavailable
from raftcoord.errors import ClusterError

ELECTION = "examples/scheduler"
CHECKPOINT = "examples/scheduler/next-tick"
INTERVAL = 0.2  # seconds between ticks
TTL = 2  # seconds until a silent leader is replaced; use 15 or more in production


def schedule(
    client: Client,
    job: Callable[[int], None],
    on_error: Callable[[Exception], None] = logging.warning,
) -> None:
    """Call `job(tick)` for every tick, including those that were missed while no process led.

    Tick n is due n * INTERVAL seconds after the epoch. The next leader repeats an interrupted
    tick, and a stalled leader may finish it late, so the job must be idempotent.
    """
    while True:
        try:
            with client.election(ELECTION).lead(ttl=TTL) as term:
                tick = client.keys.get(CHECKPOINT, int(time.time() / INTERVAL))
                while True:
                    # The guard makes the cluster reject this write once the term has ended.
                    client.keys.put(CHECKPOINT, tick, guards=[term])
                    term.lost.wait(max(0, tick * INTERVAL - time.time()))
                    term.ensure_held()
                    job(tick)
                    tick += 1
        except (GuardFailed, LockLost, ClusterError, OutcomeUnknown) as error:
            on_error(error)
            time.sleep(INTERVAL)  # the client raises some errors without waiting


# The demonstration: two processes, of which one stalls and the other dies.


def candidate(reports: Connection, stall_in_run: int | None) -> None:
    """Report each tick and each error to the parent process."""
    logging.disable(logging.WARNING)  # the client would log the stall
    ticks = []

    def job(tick: int) -> None:
        ticks.append(tick)
        reports.send(tick)
        if len(ticks) == stall_in_run:
            os.kill(os.getpid(), signal.SIGSTOP)

    with Client() as client:
        schedule(client, job, on_error=lambda error: reports.send(type(error)))


def start(stall_in_run: int | None = None) -> tuple[int, Connection]:
    """Start a candidate, and return its process id and its reports."""
    reports, sender = multiprocessing.Pipe(duplex=False)
    spawn = multiprocessing.get_context("spawn")
    process = spawn.Process(target=candidate, args=(sender, stall_in_run))
    process.start()
    assert process.pid is not None
    return process.pid, reports


def next_tick(reports: Connection) -> int:
    while reports.poll(30):
        if isinstance(report := reports.recv(), int):
            return report
    raise TimeoutError("the candidate has run no tick for 30 seconds")


def demonstrate(client: Client) -> None:
    client.keys.delete(CHECKPOINT)
    history = client.keys.watch(CHECKPOINT).ready()

    a, from_a = start(stall_in_run=3)
    first, _, stalled = (next_tick(from_a) for _ in range(3))
    print(f"A leads, and stalls in tick {stalled - first}")

    b, from_b = start()
    repeated, _, _ = (next_tick(from_b) for _ in range(3))
    assert repeated == stalled
    print(f"B takes over, repeats tick {repeated - first} and continues")

    os.kill(a, signal.SIGCONT)
    assert from_a.recv() is GuardFailed
    print("A wakes up, and the cluster rejects its stale checkpoint")

    os.kill(b, signal.SIGKILL)
    resumed = next_tick(from_a)
    print(f"B is killed, and A continues with tick {resumed - first}")

    checkpoints = [first]
    while checkpoints[-1] <= resumed:
        checkpoints.append(next(history).value)
    history.close()
    assert all(later - earlier in (0, 1) for earlier, later in pairwise(checkpoints))
    print("the checkpoint never went back, and skipped no tick")

    os.kill(a, signal.SIGTERM)  # the client resigns at once
    with client.election(ELECTION).lead():
        client.keys.delete(CHECKPOINT)


if __name__ == "__main__":
    try:
        with Client(retry_timeout=5) as client:
            demonstrate(client)
    except Unavailable:
        sys.exit("No cluster responds. Start one with `raftcoord local up`.")
    finally:
        for child in multiprocessing.active_children():
            child.kill()
