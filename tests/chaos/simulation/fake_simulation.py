"""Fake simulation in which the seed selects how the run ends."""

import os
import signal
import time

from chaos.simulation.outcome import Failure, Outcome, Step
from chaos.simulation.runner.campaign import Job

BROKEN, DIES, KILLED, RAISES, HANGS, STUCK = 13, 14, 15, 16, 17, 18


def outcome(seed: int, profile: str = "three", broken: Failure | None = None) -> Outcome:
    return Outcome(
        seed=seed,
        profile=profile,
        trace=f"{seed:08x}",
        broken=broken,
        steps=(Step(1.5, "kill", seed),),
        done={"kill": 2},
        counts={"ok": 10, "unknown": 1},
        seconds=20.0,
        took=0.25,
    )


def play(job: Job) -> Outcome:
    """Return a valid outcome, except for the special seeds above."""
    if job.seed == BROKEN:
        return outcome(job.seed, job.profile.name, Failure("leases", "a lease ended early", 3.25))
    if job.seed == DIES:
        os._exit(3)
    if job.seed == KILLED:
        os.kill(os.getpid(), signal.SIGKILL)
    if job.seed == RAISES:
        raise ZeroDivisionError("nothing left")
    if job.seed == HANGS:
        while True:
            time.monotonic()
    if job.seed == STUCK:
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        os.kill(os.getpid(), signal.SIGSTOP)
    return outcome(job.seed, job.profile.name)


def process(number: int) -> int:
    """Return the worker's process id."""
    return os.getpid()
