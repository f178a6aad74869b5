"""The load generator. Unless a job has a rate, each caller repeats one operation without a pause.

The generator runs in its own process, so that the runner's work and garbage collection do not add
to latencies: `python3 -m bench.load.generator` reads the job from stdin and writes the outcome to
stdout, both as JSON.

An operation counts if it succeeds inside the window, which opens after the warm-up. After the
window, callers finish their current operation. One that takes over DRAIN seconds is an error.
"""

from __future__ import annotations

import asyncio
import gc
import json
import sys
from collections.abc import Coroutine, Sequence
from dataclasses import asdict
from time import perf_counter, process_time
from typing import Any, TypeVar

from bench.load.callers import HttpCaller
from bench.load.clients import open_callers
from bench.load.jobs import DRAIN, EMPTY_WINDOW, Caller, Job, Outcome, Tally
from bench.load.paced import PacedCallers
from bench.load.wire import allow_connections
from bench.stats import percentile

T = TypeVar("T")


async def run(job: Job) -> Outcome:
    """Run a job. Raise OSError or TimeoutError if the callers cannot connect."""
    tally = Tally()
    allow_connections(job.callers)
    if job.rate:
        return await drive([PacedCallers(job, tally)], job, tally)
    if job.client:
        async with open_callers(job, tally) as callers:
            return await drive(callers, job, tally)
    return await drive(
        [HttpCaller(job, number, tally) for number in range(job.callers)], job, tally
    )


async def drive(callers: Sequence[Caller], job: Job, tally: Tally) -> Outcome:
    """Start the callers, measure one window, and wait for them to finish."""
    try:
        await asyncio.gather(*(caller.connect() for caller in callers))
        for caller in callers:
            caller.begin()
        await asyncio.sleep(job.warmup)
        gc.collect()
        gc.disable()
        tally.open = True
        opened, worked = perf_counter(), process_time()
        await asyncio.sleep(job.seconds)
        tally.open, tally.over = False, True
        seconds, worked = perf_counter() - opened, process_time() - worked
        gc.enable()
        _, late = await asyncio.wait([caller.done for caller in callers], timeout=DRAIN)
        if late:
            tally.errors[f"no response within {DRAIN:g} s"] += len(late)
    finally:
        for caller in callers:
            caller.close()
    return _outcome(tally, seconds, worked / seconds)


def _outcome(tally: Tally, seconds: float, processor: float) -> Outcome:
    ordered = sorted(latency * 1000 for latency in tally.latencies)
    operations = len(ordered)
    if not ordered:
        tally.errors[EMPTY_WINDOW] += 1
        ordered = [0.0]
    return Outcome(
        operations=operations,
        total=tally.total,
        seconds=seconds,
        p50=percentile(ordered, 0.5),
        p99=percentile(ordered, 0.99),
        longest=ordered[-1],
        processor=processor,
        refused=tally.refused,
        errors=dict(tally.errors),
        handovers=tally.handovers,
        longest_wait=tally.longest_wait * 1000,
    )


def main() -> int:
    """Read the job, run it, and write the outcome."""
    job = Job(**json.load(sys.stdin))
    try:
        outcome = run_fast(run(job))
    except (OSError, TimeoutError) as error:
        print(f"cannot reach {job.system} at {job.host}:{job.port}: {error}", file=sys.stderr)
        return 1
    json.dump(asdict(outcome), sys.stdout)
    return 0


def run_fast(what: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine, on uvloop if it is installed."""
    factory: Any = None
    try:
        import uvloop
    except ImportError:
        pass
    else:
        factory = uvloop.new_event_loop
    with asyncio.Runner(loop_factory=factory) as runner:
        return runner.run(what)


if __name__ == "__main__":
    sys.exit(main())
