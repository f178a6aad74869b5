"""A closed client keeps the locks of running blocks, and nothing else."""

import asyncio
import signal
import subprocess
import sys
import threading
from contextlib import asynccontextmanager, suppress

import pytest

from raftcoord.client import LockLost, LockTimeout, Misused, keeper, leases
from raftcoord.client.aio import locks as async_locks
from raftcoord.client.locks.closing import CLOSING
from raftcoord.client.runtime import exits
from raftcoord.client.runtime.clock import now
from raftcoord.client.sync import locks as sync_locks
from tests.client.harness import WAIT_TIMEOUT
from tests.client.locks.closing import Step, close
from tests.cluster.harness import wait_for
from tests.project.runner import ROOT


@pytest.fixture(autouse=True)
def _wait_for_releases_but_not_for_blocks(monkeypatch):
    monkeypatch.setattr(exits, "STOP_TIMEOUT", 0.05)
    for module in keeper, sync_locks, async_locks:
        monkeypatch.setattr(module, "RELEASE_WAIT", WAIT_TIMEOUT)


@asynccontextmanager
async def beside_block(driver, manager):
    """Run a block in another thread or task, and end it only afterwards."""
    step = Step(driver)
    holding = driver.spawn(lambda: step.in_block(manager))
    await driver.until(lambda: step.grants)
    try:
        yield step.grants[0]
    finally:
        step.may_end = True
        await driver.join(holding)


@pytest.mark.parametrize("kind", ["lock", "election"])
def test_lock_is_renewed_until_its_block_ends(driver, monkeypatch, caplog, kind):
    def manager(client):
        return client.lock("a", delay=60) if kind == "lock" else client.election("a").lead()

    async def scenario(driver):
        async with beside_block(driver, manager(driver.client)) as grant:
            await close(driver)
            await close(driver)
            closed_at = now()
            await driver.until(lambda: grant._held.lease.renewed_at > closed_at)
            assert manager(rival).try_lock() is None
        assert manager(rival).try_lock()
        await driver.until(lambda: not grant._held.lease.remaining())
        background = (getattr(grant, "_core", None) or grant._binding.core).background
        await driver.until(lambda: not background._thread.is_alive())

    monkeypatch.setattr(leases, "renewal_interval", lambda _: 0.02)
    with driver.cluster.client() as rival:
        driver.run(scenario)
    assert caplog.text.count(f"keeps {kind}s/a until its block ends") == 1


def test_close_ends_everything_beside_the_block(driver):
    async def scenario(driver):
        client = driver.client
        shared = await driver.call(client.lock("same session").acquire())
        await driver.call(client.lock("other session", ttl=600).acquire())
        await driver.call(client.lock("delayed", delay=60).acquire())
        await driver.call(client.keys.put("k", 1, ephemeral=True))
        with suppress(Misused):
            async with driver.inside(client.transaction(["p"], ttl=15)) as transaction:
                async with beside_block(driver, client.lock("a")) as grant:
                    assert grant._held.lease is shared._held.lease is transaction._handle._lease
                    await close(driver)
                    assert other.lock("same session").try_lock()
                    assert other.lock("other session").try_lock()
                    assert other.lock("delayed").try_lock() is None
                    assert other.keys.get("k", None) is None
                    assert other.transaction_state(transaction.id)["decision"] == "abort"
                    await driver.until(shared.lost.is_set)
                    with pytest.raises(Misused, match="closed"):
                        await driver.call(client.keys.put("k", 2))

    with driver.cluster.client() as other:
        driver.run(scenario)


def test_grant_of_an_interrupted_acquire_is_released(cluster):
    client = cluster.client()
    with pytest.raises(LockLost), client.lock("a") as grant:  # noqa: PT012
        # The state of an acquire whose response is still on its way.
        client._core.registry.claim("waiter", ["locks/b"])
        body = {"session": grant._held.lease.id, "owner": "waiter"}
        client._core.request("POST", "/v1/locks/b/acquire", body)
        client.close()
        assert cluster.holders("a")
        assert cluster.holders("b") == []


def test_check_for_a_lost_request_spares_the_lock_of_a_block(cluster):
    client = cluster.client()
    with pytest.raises(LockLost), client, client.lock("a") as grant:  # noqa: PT012
        core, held = client._core, grant._held
        held.mark_lost(CLOSING)  # as `close` does before it waits for the block
        assert core.registry.claim(held.owner, held.paths)
        core.sweeper.clean("locks", ["a"], held.owner, held.lease)
        wait_for(lambda: not core.sweeper.is_cleaning(held.owner), "the check")
        assert cluster.holders("a")


def test_block_that_closes_its_client_keeps_its_lock(driver):
    async def scenario(driver):
        with pytest.raises(LockLost, match="client is closing"):  # noqa: PT012
            async with driver.inside(driver.client.lock("a")):
                with suppress(asyncio.CancelledError):
                    await close(driver)
                await close(driver)
                assert driver.cluster.holders("a")
        assert driver.cluster.holders("a") == []

    driver.run(scenario)


def test_reentrant_lock_is_kept_until_its_outer_block_ends(cluster):
    client = cluster.client()
    lock = client.lock("a", reentrant=True)
    with pytest.raises(LockLost), lock:  # noqa: PT012
        with pytest.raises(LockLost), lock:
            client.close()
        assert cluster.holders("a")
    assert cluster.holders("a") == []


@pytest.mark.parametrize("wait", [0, WAIT_TIMEOUT])
@pytest.mark.parametrize("is_still_registered", [False, True])
def test_reentrant_acquire_that_meets_the_closing_spares_the_outer_block(
    cluster, monkeypatch, wait, is_still_registered
):
    def check_and_begin_closing():
        monkeypatch.undo()
        core.blocks.check_open()
        core.blocks._is_ending = True
        if is_still_registered:  # another thread is in the middle of `mark_lost`
            held.lost = CLOSING
        else:
            held.mark_lost(CLOSING)

    client = cluster.client()
    lock = client.lock("a", reentrant=True, wait=wait)
    with pytest.raises(LockLost), client, lock as grant:  # noqa: PT012
        core, held = client._core, grant._held
        monkeypatch.setattr(core.blocks, "check_open", check_and_begin_closing)
        before = cluster.holders("a")
        with pytest.raises(Misused, match="closed"):
            lock.acquire()
        assert held in held.lease.resources()
        assert len(held.lease.resources()) == 1, "the acquire has adopted the block's grant"
        wait_for(lambda: not core.sweeper.is_cleaning(held.owner), "the check")
        assert len(cluster.holders("a")) == len(before) == 1


@pytest.mark.parametrize("holder", ["same client", "rival"])
def test_close_inside_a_block_ends_the_wait_of_another_thread(cluster, holder):
    def wait():
        try:
            client.lock("b").acquire(wait=WAIT_TIMEOUT)
        except Exception as error:  # noqa: BLE001
            errors.append(error)

    client = cluster.client()
    errors = []
    with cluster.client() as rival:
        with pytest.raises(LockLost), client.lock("a"):  # noqa: PT012
            (rival if holder == "rival" else client).lock("b").acquire()
            threading.Thread(target=wait, daemon=True).start()
            wait_for(lambda: cluster.queue("b"), "the waiter")
            client.close()
            wait_for(lambda: errors, "the end of the wait")
            assert not cluster.queue("b")
            assert len(cluster.holders("b")) == (holder == "rival")
    assert [type(error) for error in errors] == [Misused]


def test_lock_is_released_if_its_thread_dies_in_the_block(cluster):
    def work():
        client.lock("a").__enter__()
        client.close()
        kept.extend(cluster.holders("a"))

    client = cluster.client()
    kept = []
    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    assert kept
    with cluster.client() as other:
        assert other.lock("a").acquire(wait=WAIT_TIMEOUT)


def test_lock_is_kept_while_its_event_loop_pauses(cluster):
    async def hold():
        async with client.lock("a") as grant:
            inside.set()
            try:
                await asyncio.Event().wait()
            finally:
                await may_end.wait()
                assert grant.lost.is_set()

    client = cluster.async_client()
    inside, may_end = asyncio.Event(), asyncio.Event()
    with asyncio.Runner() as runner, cluster.client() as other:
        holding = runner.get_loop().create_task(hold())
        runner.run(inside.wait())
        runner.run(client.close())
        with pytest.raises(LockTimeout):
            other.lock("a").acquire(wait=4 * keeper.CHECK_INTERVAL)
        may_end.set()
        with pytest.raises(LockLost):
            runner.get_loop().run_until_complete(holding)
        assert other.lock("a").try_lock()


CLOSED_BESIDE_DAEMON = """
import signal, sys, threading
from raftcoord import Client
from raftcoord.client.runtime import exits

def work(lock):
    with lock:
        inside.set()
        threading.Event().wait()

exits.STOP_TIMEOUT = 0
exits.RELEASE_TIMEOUT = 60
inside = threading.Event()
with Client(sys.argv[1]) as client:
    threading.Thread(target=work, args=[client.lock("a", ttl=600)], daemon=True).start()
    inside.wait()
print(Client(sys.argv[1]).lock("a").locked(), flush=True)
"""


@pytest.mark.parametrize("end", ["", "signal.raise_signal(signal.SIGTERM)"])
def test_end_of_the_process_releases_a_kept_lock(cluster, end):
    command = [sys.executable, "-c", CLOSED_BESIDE_DAEMON + end, cluster.address]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_TIMEOUT)
    assert (done.stdout, done.returncode) == ("True\n", -signal.SIGTERM if end else 0)
    assert cluster.holders("a") == []
