"""A loss cancels its block once, despite `wait_for` and a failed `TaskGroup`."""

# ruff: noqa: PT012  # a lost lock raises at the end of its block

import asyncio
import logging
import sys
from contextlib import suppress

import pytest

from raftcoord.client import LockLost
from tests.client.helpers import fail_task_group

each_count = pytest.mark.parametrize("group_fails", [False, True], ids=["exact", "raised"])


def response_at_loss(grant):
    """Return a future that completes together with the loss, so that `wait_for` drops that."""
    future = asyncio.get_running_loop().create_future()
    handle_loss = grant._handle_loss

    def handle_both():
        future.set_result(None)
        handle_loss()

    grant._handle_loss = handle_both
    return future


async def pass_iterations(count):
    for _ in range(count):
        await asyncio.sleep(0)


@each_count
@pytest.mark.parametrize("argument", ["future", "instant", "suspending", "failing"])
def test_loop_around_wait_for_stops_at_once_and_cleans_up(world, argument, group_fails):
    async def call(suspends):
        await pass_iterations(suspends)
        if argument == "failing":
            raise OSError

    async def scenario(client):
        rounds, steps = [], []
        with pytest.raises(LockLost):
            async with client.lock("a", max_hold=1) as grant:
                result = response_at_loss(grant)
                await fail_task_group(group_fails)
                try:
                    await asyncio.wait_for(result, 60)
                    for number in range(100):
                        rounds.append(number)
                        with suppress(OSError):
                            calling = (
                                result if argument == "future" else call(argument != "instant")
                            )
                            await asyncio.wait_for(calling, 60)
                        # Without this, a loop whose calls never suspend would block the event loop.
                        await pass_iterations(argument == "future" or sys.version_info >= (3, 12))
                finally:
                    await asyncio.sleep(30)
                    steps.append("cleaned up")
        assert len(rounds) <= 2
        assert steps == ["cleaned up"]
        assert asyncio.current_task().cancelling() <= group_fails

    world.run(scenario)


@pytest.mark.parametrize(
    ("check", "group_fails"),
    [
        ("lost", False),
        ("lost", True),
        ("on_lost", False),
        ("on_lost", True),
        ("ensure_held", False),
    ],
)
def test_clean_up_of_a_loop_that_sees_the_loss_itself_is_not_interrupted(world, check, group_fails):
    async def scenario(client):
        flags, steps = [], []
        with pytest.raises(LockLost):
            async with client.lock("a", max_hold=1, on_lost=flags.append) as grant:
                await fail_task_group(group_fails)
                try:
                    await asyncio.wait_for(response_at_loss(grant), 60)
                    while not {"lost": grant.lost.is_set, "on_lost": lambda: flags}.get(
                        check, grant.ensure_held
                    )():
                        await asyncio.wait_for(asyncio.sleep(0), 60)
                finally:
                    steps.append(bool(flags) or check != "on_lost")
                    await asyncio.wait_for(asyncio.sleep(5), 60)
                    steps.append("cleaned up")
        return steps, len(flags)

    assert world.run(scenario) == ([True, "cleaned up"], 1)


@pytest.mark.parametrize("answers", ["in the next iteration", "always first"])
def test_block_stops_although_each_response_meets_a_cancellation(world, answers):
    class Unstoppable(asyncio.Future):
        pass

    async def scenario(client):
        loop, flags, rounds = asyncio.get_running_loop(), [], []
        new_future = Unstoppable if answers == "always first" else asyncio.Future
        with pytest.raises(LockLost):
            async with client.lock("a", max_hold=1, on_lost=flags.append) as grant:
                await asyncio.wait_for(response_at_loss(grant), 60)
                while not flags and len(rounds) < 100:
                    rounds.append(reply := new_future())
                    loop.call_soon(lambda each=reply: each.done() or each.set_result(None))
                    await asyncio.wait_for(reply, 60)
        return len(rounds)

    assert world.run(scenario) < 10


def test_block_is_cancelled_again_unless_it_has_seen_the_event_itself(world):
    async def scenario(client):
        with pytest.raises(LockLost):
            async with client.lock("a", max_hold=1) as grant:
                watching = asyncio.create_task(grant.lost.wait())
                await asyncio.wait_for(response_at_loss(grant), 60)
                await asyncio.sleep(3_600, grant.remaining())
        await watching

    world.run(scenario)


def test_deposed_leader_is_called_again_after_a_dropped_cancellation(world):
    async def work(term):
        terms.append(term)
        if len(terms) == 1:
            asyncio.get_running_loop().call_later(1, term._held.mark_lost, "it was deposed")
            await asyncio.wait_for(response_at_loss(term), 60)
            await asyncio.sleep(3_600)

    terms = []
    world.run(lambda client: client.election("a").run(work))
    assert len(terms) == 2


def test_clean_up_of_the_argument_of_wait_for_is_not_interrupted(world):
    async def work(steps):
        try:
            await asyncio.sleep(60)
        finally:
            await asyncio.sleep(5)
            steps.append("cleaned up")

    async def scenario(client):
        steps = []
        with pytest.raises(LockLost):
            async with client.lock("a", max_hold=1):
                await asyncio.wait_for(work(steps), 60)
        return steps

    assert world.run(scenario) == ["cleaned up"]


def test_no_cancellation_follows_a_block_that_has_ended_after_the_drop(world):
    async def scenario(client):
        with pytest.raises(LockLost):
            async with client.lock("a", max_hold=1) as grant:
                await asyncio.wait_for(response_at_loss(grant), 60)
        await asyncio.sleep(1)
        return asyncio.current_task().cancelling()

    assert world.run(scenario) == 0


@pytest.mark.parametrize(("seconds", "is_late"), [(9, False), (40, True)])
def test_block_that_outlasts_its_loss_is_reported_once_on_3_11(world, caplog, seconds, is_late):
    async def scenario(client):
        with pytest.raises(LockLost):
            async with client.lock("a", max_hold=1):
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(60)
                await asyncio.sleep(seconds)
        await asyncio.sleep(30)

    logging.disable(logging.NOTSET)  # the world has disabled logging until its end
    world.run(scenario)
    expected = is_late and sys.version_info < (3, 12)
    assert caplog.text.count("locks/a still runs 10 s after its loss") == expected


def test_loss_after_a_failed_task_group_raises_lock_lost(world):
    async def scenario(client):
        with pytest.raises(LockLost):
            async with client.lock("a", max_hold=1):
                await fail_task_group()
                await asyncio.sleep(60)

    world.run(scenario)


@each_count
@pytest.mark.parametrize("names", ["ab", "ba"])
def test_loss_of_two_locks_is_one_cancellation_of_the_outer_block(world, group_fails, names):
    async def scenario(client):
        steps = []
        grants = {name: await client.lock(name).acquire() for name in "ab"}
        outer, inner = (grants[name] for name in names)

        def lose_both():
            for grant in grants.values():
                grant._held.mark_lost("its session has expired")

        with pytest.raises(LockLost, match=f"does not hold {outer.name} "):
            async with outer:
                with suppress(LockLost):
                    async with inner:
                        await fail_task_group(group_fails)
                        asyncio.get_running_loop().call_later(1, lose_both)
                        try:
                            await asyncio.sleep(60)
                        finally:
                            await asyncio.sleep(5)
                            steps.append("cleaned up")
                steps.append("worked without the outer lock")
        return steps

    assert world.run(scenario) == ["cleaned up"]


@each_count
@pytest.mark.parametrize("is_busy", [False, True], ids=["waiting", "busy"])
@pytest.mark.parametrize("delay", [-3, -1, 0, 1, 3])
def test_cancellation_that_meets_a_loss_stays_one(world, group_fails, is_busy, delay):
    """The program cancels the task `delay` iterations of the loop after the loss."""

    async def hold(lock, inside):
        async with lock as grant:
            await fail_task_group(group_fails)
            inside.set_result(grant)
            try:
                for _ in range(100):
                    await asyncio.sleep(0 if is_busy else 60)
            finally:
                await asyncio.sleep(5)

    async def scenario(client):
        inside = asyncio.get_running_loop().create_future()
        task = asyncio.create_task(hold(client.lock("a"), inside))
        grant = await inside
        first, second = task.cancel, grant._handle_loss
        if delay >= 0:
            first, second = second, first
        first()
        await pass_iterations(abs(delay) - 1)
        second()
        await asyncio.wait([task])
        return task.cancelled()

    assert world.run(scenario)
