"""Runs the sagas and pollers in threads and in an event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial

from raftcoord.cli.worker.announcement import announced
from raftcoord.cli.worker.loading import needs_async_client
from raftcoord.cli.worker.relays import Relaying
from raftcoord.cli.worker.stopping import Stop
from raftcoord.client import AsyncClient, Client, Poller, Saga
from raftcoord.client.runtime import threads, waits


def work_until_stopped(
    declared: list[Saga | Poller],
    concurrency: int,
    stop: Stop,
    relaying: Relaying,
    *,
    nodes: str,
    ca: str | None,
) -> None:
    """Run each blocking one in a thread, and all others in one event loop, until all have ended.

    The main thread only waits, so that no step or round can delay the handling of a signal.
    """
    asynchronous = [each for each in declared if needs_async_client(each)]
    blocking = [each for each in declared if each not in asynchronous]
    jobs = []
    async_client = AsyncClient(nodes, ca=ca) if asynchronous else None
    with (
        Client(nodes, ca=ca) as client,
        announced(client, async_client, declared, concurrency, relaying.failing),
    ):
        if not declared:
            stop.requested.wait()
        for each in blocking:
            work = partial(each.work, client, concurrency=concurrency, stop=stop.requested)
            jobs.append(_spawn(work, stop))
        if async_client is not None:
            in_loop = _work_in_loop(asynchronous, async_client, concurrency, stop, relaying)
            jobs.append(_spawn(partial(asyncio.run, in_loop), stop))
        for job in jobs:
            waits.for_any([job])
    stop.request()
    for job in jobs:
        job.result()


def _spawn(work: Callable[[], None], stop: Stop) -> Future[None]:
    """Start a job in a thread. If it fails, as for a missing permission, all others stop."""
    job = Future[None]()

    def run() -> None:
        try:
            work()
        except BaseException as error:  # noqa: BLE001  # re-raised by `job.result`
            stop.request()
            job.set_exception(error)
        else:
            job.set_result(None)

    threads.start("raftcoord-worker", run)
    return job


async def _work_in_loop(
    declared: list[Saga | Poller],
    client: AsyncClient,
    concurrency: int,
    stop: Stop,
    relaying: Relaying,
) -> None:
    loop = asyncio.get_running_loop()
    relaying.loop.set_result(loop)
    stopped = asyncio.Event()

    def pass_on() -> None:
        stop.requested.wait()
        with suppress(RuntimeError):  # the loop has ended
            loop.call_soon_threadsafe(stopped.set)

    threads.start("raftcoord-stop", pass_on)
    async with client:
        works = [each.work(client, concurrency=concurrency, stop=stopped) for each in declared]
        tasks = [asyncio.create_task(work) for work in works]
        # Not a TaskGroup, which would cancel the others' steps and rounds after an error.
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        stop.request()
        await asyncio.wait(tasks)
    await asyncio.to_thread(relaying.await_end)  # their connections need this loop
    await _close_pools()
    await asyncio.gather(*tasks)


async def _close_pools() -> None:
    from raftcoord.contrib.sql.connecting import opened_pools

    await opened_pools.close_in_loop()
