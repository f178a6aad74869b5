"""After each event, each object keeps working, or tells its program and frees what it held.

docs/reference/client.md describes the same outcomes, in "Long-lived objects".
"""

from __future__ import annotations

import asyncio
import gc
import signal
import threading
import warnings
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from cluster.harness.waiting import wait_for
from tests.client.harness import AsyncDriver, Driver, InspectedCluster, SyncDriver, drive
from tests.client.lifetimes import rows
from tests.client.lifetimes.rows import Loop, Row
from tests.client.lifetimes.world import TTL, World
from tests.client.runtime.helpers import in_child

# works:   it goes on, and has nothing to tell.
# resumes: it tells the program, and goes on.
# tells:   it tells the program, and the nodes hold nothing for it.
# ends:    the program has ended it, and the nodes hold nothing for it.
# "dropped" drops the object, "orphaned" its client, and "forgotten" both.
TABLE = """
                   forced  stall   outage  restore refound fork  dropped orphaned forgotten closed cancelled
Grant              tells   tells   tells   tells   tells   works works   works    works     tells  ends
Term               tells   tells   tells   tells   tells   works works   works    works     tells  ends
Run                resumes resumes resumes resumes resumes works works   works    works     tells  ends
EphemeralKey       tells   tells   works   tells   tells   works works   works    works     ends   works
Member             tells   works   works   works   works   works works   works    works     ends   ends
RingCache          works   works   works   works   works   works works   works    ends      tells  works
Mirror             works   works   works   works   works   works tells   works    tells     tells  ends
MirrorWithCallback works   works   works   works   works   works works   works    works     tells  ends
Watch              works   works   works   resumes resumes works tells   works    tells     tells  ends
ElectionWatch      works   works   works   resumes resumes works tells   works    tells     tells  ends
KeyWatch           works   works   works   resumes resumes works tells   works    tells     tells  ends
SagaWorker         works   works   works   works   works   works works   works    works     tells  ends
ScheduledJob       works   works   works   works   works   works works   works    works     tells  works
"""  # noqa: E501
EVENTS, *LINES = [line.split() for line in TABLE.strip().splitlines()]
CELLS = [
    (name, event, outcome)
    for name, *outcomes in LINES
    for event, outcome in zip(EVENTS, outcomes, strict=True)
]


async def forced(world: World, row: Row) -> None:
    row.force()
    world.let_renewal_come()


async def stall(world: World, row: Row) -> None:
    world.stall()


async def outage(world: World, row: Row) -> None:
    await world.interrupt_service()


async def restore(world: World, row: Row) -> None:
    world.replace_cluster(from_backup=True)


async def refound(world: World, row: Row) -> None:
    world.replace_cluster(from_backup=False)


async def fork(world: World, row: Row) -> None:
    async def child() -> None:
        await row.use_in_child()
        await row.call(world.client.close())
        row.handle = None
        gc.collect()

    def run_child() -> None:
        with ThreadPoolExecutor(1) as thread:  # the forking thread is inside the parent's loop
            thread.submit(asyncio.run if world.is_async else drive, child()).result()

    in_child(run_child)
    world.outlast_leases()


async def dropped(world: World, row: Row) -> None:
    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always", ResourceWarning)
        row.handle = None
        # The background thread may still be finishing a job that refers to the object.
        for _ in range(2):
            gc.collect()
            world.outlast_leases()
    row.told += [one for one in warned if "`with` block" in str(one.message)]


async def orphaned(world: World, row: Row) -> None:
    world.client = None
    gc.collect()
    world.outlast_leases()


async def forgotten(world: World, row: Row) -> None:
    world.client = None
    await dropped(world, row)


async def closed(world: World, row: Row) -> None:
    await row.call(world.client.close())


async def cancelled(world: World, row: Row) -> None:
    """Cancel the program's task, or interrupt its thread as Ctrl-C does."""

    async def program() -> None:
        if isinstance(row, Loop):
            await row.main(world.client)
        await row.open()
        async with row.block():
            row.has_begun = True
            await row.wait()

    def is_ready() -> bool:
        return row.has_begun and row.is_at_node()

    if world.is_async:
        task = asyncio.ensure_future(program())
        await world.driver.until(is_ready)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        return

    def interrupt(*_: object) -> None:
        world.event_is_over.set()
        raise KeyboardInterrupt

    def send_signal() -> None:
        wait_for(is_ready, "the program is waiting")
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    former = signal.signal(signal.SIGUSR1, interrupt)
    try:
        threading.Thread(target=send_signal, daemon=True).start()
        with pytest.raises(KeyboardInterrupt):
            await program()
    finally:
        signal.signal(signal.SIGUSR1, former)


@pytest.mark.parametrize("driver", [AsyncDriver, SyncDriver], ids=["async", "sync"])
@pytest.mark.parametrize(("name", "event", "outcome"), CELLS, ids=map("-".join, CELLS))
def test_cell(
    driver: type[Driver], name: str, event: str, outcome: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    happen: Callable[[World, Row], Awaitable[None]] = globals()[event]

    async def scenario() -> None:
        world.connect()
        row = getattr(rows, name)(world)
        try:
            if happen is not cancelled:
                await row.open()
                assert row.is_at_node()
            await happen(world, row)
            world.event_is_over.set()
            await check(row, outcome)
        finally:
            await world.disconnect()
            if isinstance(row, Loop) and row.handle is not None:
                with suppress(asyncio.CancelledError):
                    await world.driver.join(row.handle)

    with World(driver, monkeypatch) as world:
        (asyncio.run if world.is_async else drive)(scenario())


CLOSED = {name: outcome for name, event, outcome in CELLS if event == "closed"}


@pytest.mark.parametrize("driver", [AsyncDriver, SyncDriver], ids=["async", "sync"])
@pytest.mark.parametrize("name", CLOSED)
def test_kept_block_changes_no_outcome_of_closing(
    driver: type[Driver], name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        world.connect()
        row = getattr(rows, name)(world)
        await row.open()
        term = await row.call(world.client.election("kept").lead(ttl=TTL).acquire())
        term._hold.enter()  # a block of the closer, which no loss cancels
        try:
            await closed(world, row)
            world.event_is_over.set()
            await check(row, CLOSED[name])
            assert world.operator.election("kept").state()["leader"]
        finally:
            await row.call(term.release())
        await world.driver.until(lambda: not world.operator.election("kept").state()["leader"])
        if isinstance(row, Loop):
            await world.driver.join(row.handle)

    with World(driver, monkeypatch) as world:
        (asyncio.run if world.is_async else drive)(scenario())


async def check(row: Row, outcome: str) -> None:
    if outcome in ("works", "resumes"):
        await row.check_works()
        if outcome == "resumes":
            await row.driver.until(lambda: bool(row.told))
        # A client that has not noticed the event yet gives the object up now.
        row.world.outlast_leases()
        await row.check_works()
        assert bool(row.told) == (outcome == "resumes")
        return
    while outcome == "tells" and not row.told:
        await row.listen()
        await row.driver.pause()
    await row.driver.until(lambda: not row.is_at_node())
    if row.world.client is None:
        await row.driver.until(lambda: row.world.connections() <= 1)  # the operator's


def test_a_tracked_transaction_outlives_its_dropped_client(cluster: InspectedCluster) -> None:
    async def main() -> None:
        saga = await cluster.async_client().saga({"step": None})
        gc.collect()
        await saga.vote("step")
        assert await saga.wait(0) == "commit"
        del saga
        gc.collect()
        await AsyncDriver(cluster).until(
            lambda: not cluster.do(lambda server: len(server.http_server.connections))
        )

    asyncio.run(main())


def test_a_member_warns_if_its_ring_comes_back_without_handoff(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with World(SyncDriver, monkeypatch) as world:
        world.connect()
        with world.client as client:
            client.ring("r").configure(handoff=True)
            with client.ring("r").join("m", ttl=TTL):
                world.replace_cluster(from_backup=False)
                wait_for(lambda: "ring r has lost its handoff" in caplog.text, "the warning")
