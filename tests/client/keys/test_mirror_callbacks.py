"""The calls of an asynchronous mirror's `on_change` go on after a failure, in one task."""

import asyncio

import pytest

from tests.client.harness import AsyncDriver
from tests.client.helpers import fail_task_group


async def fail_in_task_group():
    await fail_task_group()
    raise OSError


async def await_cancelled_task():
    task = asyncio.create_task(asyncio.Event().wait())
    task.cancel()
    await task


def test_calls_go_on_in_one_task_after_a_failed_task_group(cluster, caplog):
    failures = [fail_in_task_group, await_cancelled_task, fail_in_task_group]
    tasks = []

    async def on_change(changes):
        tasks.append(asyncio.current_task())
        if failures:
            await failures.pop()()

    async def scenario(driver):
        async with driver.client.keys.mirror(on_change=on_change):
            for number in range(1, 5):
                await driver.client.keys.put("a", number)
                await driver.until(lambda number=number: len(tasks) == number)
                assert not tasks[0].done()

    AsyncDriver(cluster).run(scenario)
    assert len(set(tasks)) == 1
    assert caplog.text.count("on_change of the mirror of '' failed") == 3


@pytest.mark.parametrize(
    ("cancelled", "clean_up_fails"), [("all", False), ("all", True), ("callback", False)]
)
def test_cancellation_ends_the_calls(cluster, cancelled, clean_up_fails):
    tasks = []

    async def on_change(changes):
        await fail_task_group()
        tasks.append(asyncio.current_task())
        try:
            await asyncio.Event().wait()
        finally:
            if clean_up_fails:
                raise OSError

    async def scenario(driver):
        earlier = asyncio.all_tasks()
        async with driver.client.keys.mirror(on_change=on_change):
            with cluster.client() as other:
                other.keys.put("a", 1)
            await driver.until(lambda: tasks)
            reporting = asyncio.all_tasks() - earlier
            for task in reporting if cancelled == "all" else tasks:
                task.cancel()
            await asyncio.gather(*reporting, return_exceptions=True)
            assert tasks[0].cancelled() != clean_up_fails

    AsyncDriver(cluster).run(scenario)


def test_callback_may_cancel_and_await_all_other_tasks(cluster):
    async def scenario(driver):
        earlier, steps = asyncio.all_tasks(), []

        async def shut_down(changes):
            others = asyncio.all_tasks() - earlier - {asyncio.current_task()}
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)
            steps.append("flushed")

        async with driver.client.keys.mirror(on_change=shut_down):
            with cluster.client() as other:
                other.keys.put("a", 1)
            await driver.until(lambda: steps)
        await driver.until(lambda: asyncio.all_tasks() <= earlier)

    AsyncDriver(cluster).run(scenario)


def test_callback_may_await_all_other_tasks_of_a_closed_mirror(cluster):
    async def scenario(driver):
        earlier, steps = asyncio.all_tasks(), []

        async def drain(changes):
            others = asyncio.all_tasks() - earlier - {asyncio.current_task()}
            steps.append("draining")
            await asyncio.gather(*others)
            steps.append("drained")

        async with driver.client.keys.mirror(on_change=drain):
            with cluster.client() as other:
                other.keys.put("a", 1)
            await driver.until(lambda: steps)
        await driver.until(lambda: "drained" in steps)

    AsyncDriver(cluster).run(scenario)
