"""Our worker: `python -m bench.workers.ours JOB`."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from typing import Final

import msgspec

from bench.workers.meter import CONCURRENCY, DATA, STEPS, Job, Meter
from raftcoord.client import AsyncClient, Client, Message, Saga

BACKOFF: Final = 3_600
"""Seconds of delay after a failed step, which outlasts the benchmark."""
STARTERS: Final = 64
"""Tasks that fill the backlog."""


def saga_of(step: Callable[[str], object]) -> Saga:
    """Return the saga. Each of its steps calls `step` with its name."""

    def call(message: Message) -> object:
        return step(message.participant)

    saga = Saga("order", timeout=2 * BACKOFF, retry_interval=BACKOFF, max_retry_interval=BACKOFF)
    for name in STEPS:
        saga.step(call, name=name)
    return saga


def fill(address: str, count: int) -> None:
    """Add runs to the backlog."""
    saga = saga_of(str)
    numbers = iter(range(count))

    async def start(client: AsyncClient) -> None:
        for _ in numbers:
            await saga.start(client, DATA)

    async def start_all() -> None:
        async with AsyncClient(address) as client:
            await asyncio.gather(*(start(client) for _ in range(STARTERS)))

    asyncio.run(start_all())


def main(job: Job) -> None:
    """Add the job's runs, and work until it is measured."""
    fill(job.address, job.new)
    with Client(job.address) as client:
        meter = Meter(job)
        saga_of(meter.step).work(client, concurrency=CONCURRENCY, stop=meter.done)
    meter.write()


if __name__ == "__main__":
    main(msgspec.json.decode(sys.argv[1], type=Job))
