"""A grant that a helper task has taken belongs to the task that asked for it, and its subtasks."""

import asyncio
import gc
import inspect
import logging
import sys
from contextlib import AsyncExitStack, suppress
from unittest.mock import Mock, create_autospec, patch

import pytest

from raftcoord.client import AsyncLock, LockTimeout
from raftcoord.client.locks import askers
from raftcoord.errors import NotHolder


async def in_gather(call):
    (result,) = await asyncio.gather(call)
    return result


async def in_wait(call):
    (done,), _ = await asyncio.wait([asyncio.create_task(call)])
    return done.result()


def in_eager_task(call):
    if sys.version_info < (3, 12):
        return asyncio.create_task(call)
    return asyncio.eager_task_factory(asyncio.get_running_loop(), call)


async def in_task_awaited_later(call):
    task = asyncio.create_task(call)
    await asyncio.sleep(0.01)
    return await task


async def in_wrapping_task(call):
    """Run the call as the task factory of a tracing library does."""

    async def wrapper():
        return await call

    return await asyncio.create_task(wrapper())


each_helper = pytest.mark.parametrize(
    "in_helper",
    [
        asyncio.create_task,
        asyncio.shield,
        in_gather,
        in_wait,
        in_eager_task,
        in_task_awaited_later,
        in_wrapping_task,
        lambda call: asyncio.wait_for(asyncio.create_task(call), 5),
        lambda call: asyncio.wait_for(asyncio.shield(call), 5),
    ],
    ids=[
        "task",
        "shield",
        "gather",
        "wait",
        "eager",
        "later",
        "wrapped",
        "wait_for",
        "wait_for-shield",
    ],
)


async def clean_up(lock):
    return lock.owned() and await lock.release()


async def fail_and_clean_up(lock):
    assert await lock.try_lock() is None
    return await clean_up(lock)


@each_helper
@pytest.mark.parametrize("method", ["acquire", "try_lock"])
def test_subtasks_of_the_holder_use_its_grant(world, in_helper, method):
    async def write(lock):
        await lock.extend()
        return lock.token

    async def scenario(client):
        lock = client.lock("a")
        grant = await in_helper(getattr(lock, method)())
        assert await in_helper(write(lock)) == grant.token
        async with asyncio.TaskGroup() as group:
            writing = group.create_task(write(lock))
        assert writing.result() == grant.token
        assert await in_helper(clean_up(lock))

    world.run(scenario)


@each_helper
def test_request_that_has_never_asked_owns_nothing(world, in_helper):
    async def hold(lock):
        await in_helper(lock.acquire())
        await asyncio.sleep(2)
        return await lock.release()

    async def scenario(client):
        lock = client.lock("a")
        holding = asyncio.create_task(hold(lock))
        await asyncio.sleep(1)
        assert not await clean_up(lock)
        assert not await asyncio.create_task(clean_up(lock))
        with pytest.raises(NotHolder):
            await in_helper(lock.release())
        assert await holding

    world.run(scenario)


@pytest.mark.parametrize("used_before", ["no lock", "another lock", "the same lock"])
def test_earlier_subtask_owns_nothing(world, used_before):
    """The requests of a server are earlier subtasks of the task that has started it."""

    async def request(lock):
        await asyncio.sleep(1)
        async with other:
            return await clean_up(lock)

    async def scenario(client):
        nonlocal other
        lock, other = client.lock("a"), client.lock("b")
        if used_before != "no lock":
            async with lock if used_before == "the same lock" else client.lock("migration"):
                pass
        serving = asyncio.create_task(request(lock))
        await in_gather(lock.acquire())
        assert not await serving

    other = None
    world.run(scenario)


def test_workers_release_the_permits_of_their_dispatcher_in_any_order(world):
    async def work(lock, seconds):
        await asyncio.sleep(seconds)
        return await lock.release()

    async def scenario(client):
        lock, workers = client.lock("a", limit=2), []
        for seconds in 5, 1, 1:
            await in_gather(lock.acquire())
            workers.append(asyncio.create_task(work(lock, seconds)))
        assert await asyncio.gather(*workers) == [True] * 3

    world.run(scenario)


def test_thread_of_an_executor_sees_the_grant_of_a_helper(cluster):
    async def main():
        async with cluster.async_client() as client:
            lock = client.lock("a")
            grant = await in_gather(lock.acquire())
            loop = asyncio.get_running_loop()
            assert await loop.run_in_executor(None, lambda: lock.token) == grant.token

    asyncio.run(main())


@each_helper
@pytest.mark.parametrize("wait", [0, 10])
def test_request_whose_acquire_has_failed_owns_nothing(world, in_helper, wait):
    async def request(lock):
        with suppress(LockTimeout, TimeoutError):
            await in_helper(lock.acquire(wait=wait))
        assert not await clean_up(lock)
        assert not await in_helper(clean_up(lock))
        with pytest.raises(NotHolder):
            await in_helper(lock.release())

    async def scenario(client):
        lock = client.lock("a")
        grant = await in_helper(lock.try_lock())
        await asyncio.create_task(request(lock))
        assert lock.token == grant.token

    world.run(scenario)


def test_clean_up_that_outlives_its_failed_request_owns_nothing(world):
    async def clean_up_later(lock):
        await asyncio.sleep(1)
        gc.collect()
        return await clean_up(lock)

    async def request(lock):
        assert await lock.try_lock() is None
        return asyncio.create_task(clean_up_later(lock))

    async def scenario(client):
        lock = client.lock("a")
        await asyncio.shield(lock.acquire())
        cleaning = await asyncio.create_task(request(lock))
        assert not await cleaning

    world.run(scenario)


def test_clean_up_that_starts_before_its_request_fails_owns_nothing(world):
    async def request(lock, other):
        async with other:
            cleaning = asyncio.create_task(clean_up_after(failed := asyncio.Event(), lock))
        assert await lock.try_lock() is None
        failed.set()
        return await cleaning

    async def clean_up_after(event, lock):
        await event.wait()
        return await clean_up(lock)

    async def scenario(client):
        lock = client.lock("a")
        await asyncio.shield(lock.acquire())
        assert not await asyncio.create_task(request(lock, client.lock("b")))

    world.run(scenario)


def test_further_locks_of_a_task_do_not_enlarge_its_context(world):
    """Copying a record of all earlier locks for each one would take quadratic time."""

    async def scenario(client):
        first, second = client.lock("a"), client.lock("b")
        async with first:
            before = askers._ANCESTORS.get()
            async with second:
                assert askers._ANCESTORS.get().keys() == before.keys()
                assert all(type(each) is int for each in askers._ANCESTORS.get().values())

    world.run(scenario)


def test_chain_of_successors_remembers_only_its_nearest_freed_creators(world):
    async def step(lock, remaining, result):
        async with lock:
            pass
        if remaining:
            running[:] = [asyncio.create_task(step(lock, remaining - 1, result))]
        else:
            result.set_result(askers._ANCESTORS.get())

    async def scenario(client):
        result = asyncio.get_running_loop().create_future()
        running.append(asyncio.create_task(step(client.lock("a"), 40, result)))
        assert len(await result) < 20

    running = []
    world.run(scenario)


async def time_out_at_once(lock):
    await asyncio.wait_for(lock.acquire(), 0)


async def time_out_in_block(lock):
    async with asyncio.timeout(1), lock:
        pass


@pytest.mark.parametrize("fail", [time_out_at_once, time_out_in_block])
def test_request_that_has_timed_out_owns_nothing(world, fail):
    async def request(lock):
        with pytest.raises(TimeoutError):
            await fail(lock)
        return await clean_up(lock)

    async def scenario(client):
        lock = client.lock("a")
        await in_gather(lock.acquire())
        assert not await asyncio.create_task(request(lock))

    world.run(scenario)


def test_helper_releases_for_a_coroutine_under_wait_for(world):
    async def job(lock):
        await lock.acquire()
        return await asyncio.shield(lock.release())

    async def scenario(client):
        assert await asyncio.wait_for(job(client.lock("a")), 5)

    world.run(scenario)


def test_request_that_has_released_does_not_own_the_next_grant(world):
    async def next_request(lock):
        await in_gather(lock.acquire())
        await asyncio.sleep(2)
        return await lock.release()

    async def scenario(client):
        lock = client.lock("a")
        await lock.acquire()
        following = asyncio.create_task(next_request(lock))
        await lock.release()
        await asyncio.sleep(1)
        assert not await clean_up(lock)
        assert await following

    world.run(scenario)


@each_helper
def test_helpers_extend_and_release_for_their_asker(world, in_helper):
    async def scenario(client):
        lock = client.lock("a")
        await lock.acquire()
        assert await in_helper(lock.extend()) > 0
        assert await in_helper(lock.release())
        assert not await lock.locked()

    world.run(scenario)


def test_grant_is_left_to_any_task_once_its_asker_has_ended(world):
    async def ask(lock):
        await asyncio.create_task(lock.acquire())

    async def scenario(client):
        lock = client.lock("a", limit=2)
        await asyncio.create_task(ask(lock))
        own = await asyncio.create_task(lock.acquire())
        assert lock.token == own.token
        assert await lock.release()
        assert await lock.release()
        assert not await lock.locked()

    world.run(scenario)


def test_helper_that_works_on_keeps_the_grant_of_an_ended_asker(world):
    async def work(lock, acquiring):
        await acquiring
        await asyncio.sleep(2)
        return await lock.release()

    async def ask(lock):
        return asyncio.create_task(work(lock, lock.acquire()))

    async def scenario(client):
        lock = client.lock("a")
        helper = await asyncio.create_task(ask(lock))
        await asyncio.sleep(1)
        assert not lock.owned()
        assert await helper

    world.run(scenario)


def test_live_asker_gets_no_warning_about_a_missing_holder(world, caplog):
    async def scenario(client):
        lock = client.lock("a", ttl=2)
        await asyncio.create_task(lock.acquire())
        await asyncio.sleep(10)
        assert await lock.release()

    logging.disable(logging.NOTSET)  # the world has disabled logging until its end
    world.run(scenario)
    assert not caplog.records


@pytest.mark.parametrize("name", ["acquire", "try_lock", "extend", "release"])
def test_methods_and_their_mocks_are_coroutine_functions(world, name):
    async def scenario(client):
        lock = client.lock("a")
        assert inspect.iscoroutinefunction(getattr(lock, name))
        assert "self" not in inspect.signature(getattr(lock, name)).parameters
        for mock in Mock(spec=AsyncLock), create_autospec(AsyncLock, instance=True):
            await getattr(mock, name)()
        for target in lock, AsyncLock:
            for autospec in None, True:
                with patch.object(target, name, autospec=autospec):
                    await getattr(lock, name)()

    world.run(scenario)


async def take(lock):
    await lock.acquire()


async def take_within_limit(lock):
    await asyncio.wait_for(take(lock), 5)


@pytest.mark.parametrize(
    "taking", [take, take_within_limit, lambda lock: AsyncExitStack().enter_async_context(lock)]
)
def test_grant_of_a_coroutine_under_wait_for_belongs_to_the_waiting_task(world, taking):
    async def scenario(client):
        lock = client.lock("a")
        await asyncio.wait_for(taking(lock), 5)
        assert not await asyncio.create_task(fail_and_clean_up(lock))
        assert await asyncio.wait_for(clean_up(lock), 5)

    world.run(scenario)


@pytest.mark.parametrize("taking", [take, take_within_limit])
def test_later_subtask_sees_the_grant_if_wait_for_has_used_a_helper(world, taking):
    async def scenario(client):
        lock = client.lock("a")
        await asyncio.wait_for(taking(lock), 5)
        assert await asyncio.create_task(clean_up(lock)) == (sys.version_info < (3, 12))

    world.run(scenario)


def test_helper_of_two_tasks_that_wait_for_each_other_gets_its_grant(world):
    async def scenario(client):
        lock, tasks, helpers = client.lock("a"), [], []

        async def wait_for_other(number):
            if number:
                helpers.append(asyncio.create_task(lock.acquire()))
            other = tasks[1 - number]
            # From 3.12 on, cancelling tasks that await each other directly recurses without end.
            awaited = other if sys.version_info < (3, 12) else asyncio.shield(other)
            await asyncio.wait_for(awaited, 5)

        tasks += [asyncio.create_task(wait_for_other(number)) for number in range(2)]
        await asyncio.sleep(1)
        assert await helpers[0].result().release()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    world.run(scenario)


def test_subtask_releases_after_its_creator_has_used_another_lock_and_ended(world):
    async def scenario(client):
        lock, later = client.lock("a"), []

        async def finish():
            await asyncio.sleep(1)
            gc.collect()
            return await lock.release()

        async def step():
            grant = await asyncio.shield(client.lock("b").acquire())
            await grant.release()
            later.append(asyncio.create_task(finish()))

        await asyncio.shield(lock.acquire())
        await asyncio.create_task(step())
        assert await later[0]

    world.run(scenario)
