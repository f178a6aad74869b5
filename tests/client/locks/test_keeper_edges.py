"""Rare moments and forms of a block that meets `close`, or an outage at its release."""

import asyncio
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from raftcoord.client import LockLost, Unavailable
from raftcoord.client.locks import fast_path, locker, release
from raftcoord.client.locks.closing import OpenBlocks
from tests.client.harness import WAIT_TIMEOUT, AsyncDriver, drive
from tests.client.helpers import DAEMON_IN_BLOCK
from tests.client.locks.closing import close
from tests.project.runner import ROOT


async def fail(*_):
    raise Unavailable("no node answers")


def wait_until_free(cluster, name):
    cluster.until(lambda server: not server.machine.locks.get(name).holders)


def test_block_in_a_generator_outlives_the_thread_that_began_it(cluster):
    """The thread of a FastAPI dependency ends after 10 idle seconds, while the request goes on."""

    def dependency():
        with client.lock("a", ttl=600):
            yield

    client = cluster.client()
    request = dependency()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(next, request).result()
    client.close()
    assert cluster.holders("a")
    with pytest.raises(LockLost):
        next(request)
    wait_until_free(cluster, "a")


def test_block_in_a_generator_outlives_the_task_that_began_it(cluster):
    async def stream(client):
        async with client.lock("a", ttl=600):
            yield

    async def main():
        async with cluster.async_client() as client:
            items = stream(client)
            await asyncio.ensure_future(anext(items))
        assert cluster.holders("a")
        with pytest.raises(LockLost):
            await anext(items)

    asyncio.run(main())
    wait_until_free(cluster, "a")


def test_grant_begins_no_block_once_close_has_chosen_the_locks_to_keep(cluster, monkeypatch):
    async def end_and_enter(self, deadline, end=OpenBlocks.end):
        await end(self, deadline)
        with suppress(LockLost):
            entered.append(grant.__enter__())

    client = cluster.client()
    grant = client.lock("a").acquire()
    entered = []
    monkeypatch.setattr(OpenBlocks, "end", end_and_enter)
    client.close()
    assert not entered


LATER_EXIT_FUNCTION = """
import atexit
atexit.register(lambda: print(other.lock("a").locked()))
"""
OTHER_CLIENT = """
other = Client(sys.argv[1])
other.keys.get("connect")
"""


def test_close_in_an_exit_function_leaves_a_daemon_thread_its_lock(cluster):
    program = LATER_EXIT_FUNCTION + DAEMON_IN_BLOCK + OTHER_CLIENT
    command = [sys.executable, "-c", program, cluster.address]
    assert subprocess.check_output(command, cwd=ROOT, timeout=WAIT_TIMEOUT) == b"True\n"
    assert cluster.holders("a") == []


def test_close_during_the_release_does_not_fail_a_finished_block(driver):
    async def work():
        async with driver.inside(driver.client.lock("a", ttl=600)):
            driver.cluster.lose_answers()
            is_done.set()

    async def scenario(driver):
        working = driver.spawn(work)
        await driver.until(lambda: is_done.is_set() and not driver.cluster.holders("a"))
        await close(driver)
        await driver.join(working)

    is_done = threading.Event()
    driver.run(scenario)


def test_loss_of_one_of_several_locks_outranks_an_outage_at_the_others(driver, monkeypatch):
    async def scenario(driver):
        with pytest.raises(LockLost):
            async with driver.inside(driver.client.lock("a", "b", ttl=600)):
                driver.request_as_operator("DELETE", "/v1/locks/a")

    monkeypatch.setattr(release, "_release_each", fail)
    driver.run(scenario)


async def several_locks(driver, work):
    async with driver.inside(driver.client.lock("a", "b", ttl=600)):
        return await driver.call(work())


async def grant_block(driver, work):
    async with driver.inside(await driver.call(driver.client.lock("a", ttl=600).acquire())):
        return await driver.call(work())


async def decorator(driver, work):
    return await driver.call(driver.client.synchronized("a", ttl=600)(work)())


async def term_block(driver, work):
    async with driver.inside(driver.client.election("a").lead(ttl=600)):
        return await driver.call(work())


async def election_run(driver, work):
    return await driver.call(driver.client.election("a").run(work, ttl=600))


@pytest.mark.parametrize("form", [several_locks, grant_block, decorator, term_block, election_run])
def test_each_form_of_block_returns_its_result_and_releases_later(
    driver, monkeypatch, caplog, form
):
    async def pay(*_):
        payments.append(1)
        return "paid"

    async def scenario(driver):
        work = pay if isinstance(driver, AsyncDriver) else lambda *_: drive(pay())
        assert await form(driver, work) == "paid"
        await driver.until(lambda: not driver.cluster.do(count_grants))

    def count_grants(server):
        return len(server.machine.locks.grants.table.rows)

    payments = []
    monkeypatch.setattr(fast_path.FastRelease, "send", lambda _: False)
    monkeypatch.setattr(locker, "release", fail)  # the sweeper's release works
    driver.run(scenario)
    assert payments == [1]
    assert caplog.text.count("could not release a") == 1
