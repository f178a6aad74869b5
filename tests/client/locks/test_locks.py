"""Locks, with both kinds of client."""

from __future__ import annotations

import pytest

from raftcoord.client import LockLost, LockTimeout, WaitCancelled
from raftcoord.errors import AlreadyHeld, Deadlock, Malformed, NotHolder
from tests.client.harness import Driver


def test_a_block_holds_the_lock_and_releases_it(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        lock = driver.client.lock("orders/42", meta={"purpose": "ship"})
        async with driver.inside(lock) as grant:
            assert driver.cluster.holders("orders/42") == [grant.owner]
            assert (lock.owned(), lock.token) == (True, grant.token)
            assert 10 < lock.remaining() <= 15
            grant.ensure_held()
            seen = await driver.call(lock.contenders())
            assert seen["holders"][0]["meta"] == {"purpose": "ship"}
        assert driver.cluster.holders("orders/42") == []
        assert (lock.owned(), lock.token, lock.remaining()) == (False, None, 0.0)
        assert not await driver.call(lock.locked())

    driver.run(scenario)


def test_contenders_queue_or_get_the_holder_in_the_error(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        lock = driver.client.lock("a", wait=20)
        grant = await driver.call(lock.acquire())

        async def second() -> int:
            async with driver.inside(lock) as mine:
                return int(mine.token)

        waiting = driver.spawn(second)
        await driver.until(lambda: driver.cluster.queue("a") == 1)

        async def third() -> None:
            assert await driver.call(lock.try_lock()) is None
            with pytest.raises(LockTimeout) as refused:
                await driver.call(lock.acquire(wait=0))
            assert refused.value.fields["holders"][0]["owner"] == grant.owner

        await driver.join(driver.spawn(third))
        assert await driver.call(lock.release())
        assert await driver.join(waiting) > grant.token

    driver.run(scenario)


def test_acquiring_twice_requires_reentrant(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        once = driver.client.lock("a")
        async with driver.inside(once):
            with pytest.raises(AlreadyHeld, match="reentrant"):
                await driver.call(once.acquire())
        often = driver.client.lock("a", reentrant=True)
        async with driver.inside(often) as first, driver.inside(often) as second:
            assert first.token == second.token
        assert driver.cluster.holders("a") == []

    driver.run(scenario)


def test_a_deadlock_is_detected(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        a, b = driver.client.lock("a"), driver.client.lock("b")

        async def other() -> None:
            async with driver.inside(b), driver.inside(a):
                pass

        async with driver.inside(a):
            waiting = driver.spawn(other)
            await driver.until(lambda: driver.cluster.queue("a") == 1)
            with pytest.raises(Deadlock) as refused:
                await driver.call(b.acquire())
            assert len(refused.value.fields["cycle"]) == 2
        await driver.join(waiting)

    driver.run(scenario)


def test_a_multi_lock_is_all_or_nothing(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        both = driver.client.lock("a", "b")
        async with driver.inside(both) as grant:
            assert grant.tokens.keys() == {"a", "b"}
            assert driver.cluster.holders("a") == driver.cluster.holders("b") == [grant.owner]

            async def other() -> None:
                assert await driver.call(driver.client.lock("b", "c").try_lock()) is None

            await driver.join(driver.spawn(other))
            assert driver.cluster.holders("c") == []
        assert driver.cluster.holders("a") == driver.cluster.holders("b") == []

    driver.run(scenario)


def test_a_loss_is_never_silent(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        seen: list[object] = []
        lock = driver.client.lock("a", ttl=60, on_lost=seen.append)
        grant = await driver.call(lock.acquire())
        driver.cluster.advance(61)
        await driver.until(grant.lost.is_set)
        await driver.until(lambda: seen == [grant])
        with pytest.raises(LockLost, match="the cluster ended its session"):
            grant.ensure_held()
        assert grant.remaining() == 0
        assert not await driver.call(lock.release())
        with pytest.raises(NotHolder):
            await driver.call(lock.release())

    driver.run(scenario)


def test_a_block_that_lost_its_lock_raises(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        lock = driver.client.lock("a", ttl=60)

        async def lose(then: type[Exception] | None = None) -> None:
            async with driver.inside(lock) as grant:
                driver.cluster.advance(61)
                await driver.until(grant.lost.is_set)
                if then is not None:
                    raise then

        with pytest.raises(LockLost):
            await lose()
        async with driver.inside(lock):
            assert lock.owned()

    driver.run(scenario)


def test_a_block_of_a_grant_releases_it(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        lock = driver.client.lock("a", ttl=10)
        async with driver.inside(await driver.call(lock.acquire(wait=0))) as grant:
            assert driver.cluster.holders("a") == [grant.owner]
        assert driver.cluster.holders("a") == []
        with pytest.raises(LockLost, match="it was released"):
            async with driver.inside(grant):
                pytest.fail("it ran without the lock")

        async def lose() -> None:
            async with driver.inside(await driver.call(lock.try_lock())) as lost:
                driver.cluster.advance(11)
                await driver.until(lost.lost.is_set)

        with pytest.raises(LockLost):
            await lose()
        async with driver.inside(lock) as outer, driver.inside(outer):
            pass
        assert driver.cluster.holders("a") == []

    driver.run(scenario)


def test_a_held_lock_is_renewed(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.lock("a", ttl=2)) as grant:
            for _ in range(4):
                before = driver.cluster.do(lambda server: server.machine.sessions.get(1).expires)
                driver.cluster.advance(1)
                await driver.until(
                    lambda before=before: driver.cluster.do(
                        lambda server: server.machine.sessions.get(1).expires > before
                    )
                )
            grant.ensure_held()

    driver.run(scenario)


def test_extend_renews_immediately(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        lock = driver.client.lock("a", ttl=600)
        grant = await driver.call(lock.acquire())
        driver.cluster.do(lambda server: server.node.advance(100_000))
        assert driver.cluster.do(lambda server: server.machine.sessions.page()[0].expires) < 602_000
        assert 590 < await driver.call(lock.extend()) < 600
        assert driver.cluster.do(lambda server: server.machine.sessions.page()[0].expires) > 700_000
        driver.cluster.end_sessions()
        with pytest.raises(LockLost):
            await driver.call(grant.extend())
        assert not await driver.call(grant.release())
        with pytest.raises(NotHolder):
            await driver.call(lock.extend())

    driver.run(scenario)


def test_cancel_interrupts_another_owners_wait(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        held, wanted = driver.client.lock("a"), driver.client.lock("a", "b", wait=None)
        assert not wanted.cancel()
        async with driver.inside(held):

            async def other() -> str:
                with pytest.raises(WaitCancelled, match="the wait for a was cancelled"):
                    await driver.call(wanted.acquire())
                async with driver.inside(
                    driver.client.lock("b")
                ) as grant:  # the client still works
                    return str(grant.name)

            waiting = driver.spawn(other)
            await driver.until(lambda: driver.cluster.queue("a") == 1)
            assert wanted.cancel()
            assert await driver.join(waiting) == "b"
            assert held.owned()
            assert not held.cancel()
        await driver.until(lambda: driver.cluster.queue("a") == 0)
        assert driver.cluster.holders("a") == []

    driver.run(scenario)


def test_extend_detects_a_forced_release(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        grant = await driver.call(driver.client.lock("a").acquire())
        driver.request_as_operator("DELETE", "/v1/locks/a")
        with pytest.raises(LockLost, match="released by force"):
            await driver.call(grant.extend())
        await driver.until(grant.lost.is_set)

    driver.run(scenario)


def test_an_acquire_is_retried_after_a_disconnect(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        lock = driver.client.lock("a")
        first = await driver.call(lock.acquire())

        async def second() -> None:
            async with driver.inside(lock):
                pass

        waiting = driver.spawn(second)
        await driver.until(lambda: driver.cluster.queue("a") == 1)
        driver.cluster.hang_up()
        await driver.until(lambda: driver.cluster.queue("a") == 1)
        assert await driver.call(first.release())
        await driver.join(waiting)
        driver.cluster.until(lambda server: not server.machine.locks.get("a").holders)

    driver.run(scenario)


def test_a_lost_response_leaves_one_grant(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        lock = driver.client.lock("a")
        await driver.call(driver.client.lock("other").acquire())
        driver.cluster.do(lambda server: server.node.faults.append("silent"))
        taking = driver.spawn(lambda: driver.call(lock.acquire()))
        await driver.until(lambda: bool(driver.cluster.holders("a")))
        driver.cluster.hang_up()
        grant = await driver.join(taking)
        assert await driver.call(grant.release())
        driver.cluster.until(lambda server: not server.machine.locks.get("a").holders)

    driver.run(scenario)


def test_ambiguous_and_invalid_options_are_rejected(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        with pytest.raises(TypeError, match=r"ttl=.*wait="):
            driver.client.lock("a", timeout=5)
        with pytest.raises(TypeError, match="unknown option tll="):
            driver.client.lock("a", tll=5)
        with pytest.raises(Malformed, match="ttl is 1"):
            driver.client.lock("a", ttl=1)
        with pytest.raises(Malformed, match="no name"):
            driver.client.lock()
        with pytest.raises(TypeError, match="not int"):
            driver.client.lock(5)
        await driver.call(driver.client.lock("a", blocking_timeout=1).acquire(blocking_timeout=2))

    driver.run(scenario)
