"""`close` tells the blocks of other threads and tasks, and keeps their locks until they end."""

import asyncio
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

from raftcoord.client import AsyncClient, LockLost, Misused
from raftcoord.client.runtime import exits
from tests.client.harness import WAIT_TIMEOUT, AsyncDriver, drive
from tests.client.helpers import DAEMON_IN_BLOCK
from tests.client.locks.closing import Step, close
from tests.project.runner import ROOT


@pytest.fixture(autouse=True)
def _wait_without_limit(monkeypatch):
    """Make a needless wait fail the test."""
    monkeypatch.setattr(exits, "STOP_TIMEOUT", 3_600)


async def in_lock(driver, step):
    await step.in_block(driver.client.lock("a", delay=60))


async def in_grant(driver, step):
    await step.in_block(await driver.call(driver.client.lock("a").acquire()))


async def in_election(driver, step):
    work = step if isinstance(driver, AsyncDriver) else lambda term: drive(step(term))
    with pytest.raises(Misused, match="closed"):
        await driver.call(driver.client.election("a").run(work))


@pytest.mark.parametrize("holder", [in_lock, in_grant, in_election])
def test_rival_gets_the_lock_only_after_the_block(driver, holder):
    async def scenario(driver):
        step = Step(driver)
        holding = driver.spawn(lambda: holder(driver, step))
        await driver.until(lambda: step.grants)
        closing = driver.spawn(lambda: close(driver))
        await driver.until(step.grants[0].lost.is_set)
        with pytest.raises(Misused, match="closed"):
            await driver.call(driver.client.lock("b").acquire())
        with pytest.raises(Misused, match="closed"):
            await driver.call(driver.client.keys.put("k", 1, guards=step.grants[0]))
        assert rival.try_lock() is None
        step.may_end = True
        await driver.join(holding)
        await driver.join(closing)
        assert len(step.grants) == 1
        assert rival.try_lock()

    with driver.cluster.client() as other:
        rival = other.election("a").lead() if holder is in_election else other.lock("a")
        driver.run(scenario)


def test_waiter_of_the_closing_client_enters_no_block(driver):
    async def wait():
        with pytest.raises(Misused, match="closed"):
            async with driver.inside(driver.client.lock("a")):
                pytest.fail("the session is about to end")

    async def scenario(driver):
        step = Step(driver)
        holding = driver.spawn(lambda: in_lock(driver, step))
        await driver.until(lambda: step.grants)
        waiting = driver.spawn(wait)
        await driver.until(lambda: driver.cluster.queue("a"))
        step.may_end = True
        await close(driver)
        await driver.join(holding)
        await driver.join(waiting)

    driver.run(scenario)


@pytest.mark.parametrize(
    "wait",
    [
        lambda client, _: client.lock("busy", wait=None).acquire(),
        lambda client, _: client.election("busy").lead().acquire(),
        lambda client, _: next(client.watch("locks/idle")),
        lambda client, _: client.keys.mirror("idle").wait_for(1 << 60),
        lambda client, undecided: client.transaction_state(undecided.id, wait=None),
    ],
    ids=["lock", "election", "watch", "mirror", "transaction"],
)
def test_close_ends_the_wait_of_a_block(cluster, wait):
    def work():
        with client.lock("a"):
            inside.set()
            wait(client, undecided)

    client = cluster.client()
    inside = threading.Event()
    with cluster.client() as other, other.lock("busy"), other.election("busy").lead():
        with other.transaction(["p"]) as undecided, ThreadPoolExecutor(1) as pool:
            working = pool.submit(work)
            assert inside.wait(WAIT_TIMEOUT)
            client.close()
            with pytest.raises(Misused, match="closed"):
                working.result()
            undecided.rollback()
        assert cluster.holders("a") == []


@pytest.mark.parametrize("survives", [False, True])
def test_close_lets_a_cancelled_task_clean_up(cluster, survives):
    async def hold(client, inside, steps):
        async with client.lock("a") as grant:
            try:
                inside.set()
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                await grant.lost.wait()
                await asyncio.sleep(0)
                steps.append("cleaned up")
                if not survives:
                    raise
            asyncio.current_task().uncancel()
            await asyncio.Event().wait()

    async def main():
        inside = asyncio.Event()
        steps = []
        async with AsyncClient(cluster.address) as client:
            holding = asyncio.create_task(hold(client, inside, steps))
            await inside.wait()
            holding.cancel()
        with pytest.raises(LockLost if survives else asyncio.CancelledError):
            await holding
        assert steps == ["cleaned up"]

    asyncio.run(main())


def test_own_block_and_bare_acquire_cause_no_wait(driver):
    async def hold():
        grants.append(await driver.call(driver.client.lock("b").acquire()))
        await driver.until(grants[0].lost.is_set)

    async def scenario(driver):
        holding = driver.spawn(hold)
        await driver.until(lambda: grants)
        with suppress(LockLost, Misused):
            async with driver.inside(driver.client.lock("a")):
                await close(driver)
        await driver.join(holding)

    grants = []
    driver.run(scenario)


def test_two_blocks_that_both_close_do_not_wait_for_each_other(cluster):
    def work(name):
        with suppress(LockLost, Misused), client.lock(name):
            inside.wait(WAIT_TIMEOUT)
            client.close()

    client = cluster.client()
    inside = threading.Barrier(2)
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(work, "ab"))


def test_block_that_a_job_has_left_to_the_closer_causes_no_wait(cluster):
    client = cluster.client()
    with ThreadPoolExecutor(1) as pool, suppress(Misused), ExitStack() as stack:
        pool.submit(stack.enter_context, client.lock("a")).result()
        client.close()


def test_block_in_the_event_loop_that_close_blocks_causes_no_wait(cluster):
    async def hold():
        with pytest.raises(LockLost), client.lock("a"):
            await asyncio.sleep(0)

    async def close_beside():
        client.close()

    async def main():
        await asyncio.gather(hold(), close_beside())

    client = cluster.client()
    asyncio.run(main())


def test_end_of_the_process_waits_for_no_block(cluster):
    command = [sys.executable, "-c", DAEMON_IN_BLOCK, cluster.address]
    subprocess.run(command, cwd=ROOT, check=True, timeout=WAIT_TIMEOUT)
    assert cluster.holders("a") == []
