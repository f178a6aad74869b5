"""A coroutine step's timeout, failure and cancellation stay apart after a failed `TaskGroup`."""

import asyncio

import pytest

from raftcoord.client import Saga
from raftcoord.client.work import calls
from raftcoord.client.work.adapters import AsyncAdapter
from tests.client.helpers import fail_task_group


async def last_error(saga, client):
    return (await saga.run(client, wait=0)).attempts["step"][-1]["text"]


def test_timeout_after_a_failed_task_group_is_a_failed_attempt(world):
    saga = Saga("order", attempt_timeout=1)

    @saga.step
    async def step(message):
        await fail_task_group()
        await asyncio.sleep(60)

    assert "attempt_timeout" in world.run(lambda client: last_error(saga, client))


def test_steps_own_timeout_is_not_reported_as_the_attempt_timeout(world):
    saga = Saga("order", attempt_timeout=10)

    @saga.step
    async def step(message):
        async with asyncio.timeout(9):
            await asyncio.sleep(60)

    assert world.run(lambda client: last_error(saga, client)) == "TimeoutError"


@pytest.mark.parametrize(("arguments", "text"), [((), "attempt_timeout"), (["mine"], "mine")])
def test_cancellation_turned_into_a_timeout_error_keeps_or_gets_a_text(world, arguments, text):
    saga = Saga("order", attempt_timeout=1)

    @saga.step
    async def step(message):
        try:
            await asyncio.sleep(60)
        except asyncio.CancelledError:
            raise TimeoutError(*arguments) from None

    assert text in world.run(lambda client: last_error(saga, client))


def test_timeout_stops_a_loop_around_wait_for(world):
    saga = Saga("order", attempt_timeout=1)

    @saga.step
    async def step(message):
        loop = asyncio.get_running_loop()
        result = loop.create_future()
        task = asyncio.current_task()

        def complete_after_the_cancellation():
            if not task.cancelling():
                loop.call_soon(complete_after_the_cancellation)
            elif not result.cancelled():
                result.set_result(None)

        loop.call_later(1, complete_after_the_cancellation)
        await asyncio.wait_for(result, 60)
        await asyncio.sleep(5)

    assert "attempt_timeout" in world.run(lambda client: last_error(saga, client))


def test_cancelled_subtask_after_an_earlier_steps_task_group_is_a_failed_attempt(world):
    saga = Saga("order")
    saga.step(lambda message: fail_task_group(), name="earlier")

    @saga.step
    async def step(message):
        subtask = asyncio.create_task(asyncio.sleep(60))
        subtask.cancel()
        await subtask

    assert "awaited a cancelled task" in world.run(lambda client: last_error(saga, client))


@pytest.mark.parametrize("seconds", [0.5, 2], ids=["before", "after"])
def test_cancellation_around_the_timeout_stays_one(world, seconds):
    saga = Saga("order", attempt_timeout=1)

    @saga.step
    async def step(message):
        await fail_task_group()
        asyncio.get_running_loop().call_later(seconds, asyncio.current_task().cancel)
        try:
            await asyncio.sleep(60)
        finally:
            await asyncio.sleep(5)

    async def scenario(client):
        running = asyncio.create_task(saga.run(client, wait=0))
        await asyncio.wait([running])
        return running.cancelled()

    assert world.run(scenario)


def test_cancellation_that_is_undelivered_at_the_start_of_a_step_stays_one(world):
    """Under `asyncio.run`, Ctrl-C cancels the main task between any two of its instructions."""

    async def scenario(client):
        async def call():
            asyncio.current_task().cancel()
            await calls.call(
                AsyncAdapter(client),
                lambda: asyncio.sleep(60),
                timeout=calls.Timeout(None),
                exit_is_failure=False,
            )

        calling = asyncio.create_task(call())
        await asyncio.wait([calling])
        return calling.cancelled()

    assert world.run(scenario)
