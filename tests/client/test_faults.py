"""Failures of callers, callbacks and the cluster at awkward moments."""

from __future__ import annotations

import asyncio
import threading
import time
from typing import Any

import pytest

from raftcoord.client import AsyncClient, Client, LockLost, Misused, leases
from raftcoord.errors import Malformed, Overloaded, TransactionDecided
from tests.client.harness import AsyncDriver, Driver, InspectedCluster, run_empty_block


def test_releasing_an_inner_reentrant_hold_keeps_the_outer(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        lock = driver.client.lock("a", reentrant=True)
        async with driver.inside(lock) as outer:
            async with driver.inside(lock) as inner:
                assert await driver.call(inner.release())
                assert not await driver.call(inner.release())
                with pytest.raises(LockLost, match="it was released"):
                    inner.ensure_held()
            assert driver.cluster.holders("a") == [outer.owner]
            outer.ensure_held()
        assert driver.cluster.holders("a") == []

    driver.run(scenario)


def test_one_lock_of_a_multi_lock_can_be_reentered(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.lock("a", "b")) as both:
            async with driver.inside(driver.client.lock("b", reentrant=True)) as one:
                assert (one.name, one.tokens) == ("b", {"b": both.tokens["b"]})
            assert driver.cluster.holders("a") == driver.cluster.holders("b") == [both.owner]
        assert driver.cluster.holders("b") == []

    driver.run(scenario)


def test_a_failed_release_is_retried_in_the_background(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.lock("kept")) as kept:
            grant = await driver.call(driver.client.lock("a").acquire())
            driver.cluster.do(lambda server: server.node.faults.extend(["overloaded"] * 1_000))
            with pytest.raises(Overloaded):
                await driver.call(grant.release())
            driver.cluster.do(lambda server: server.node.faults.clear())
            await driver.until(lambda: not driver.cluster.holders("a"))
            kept.ensure_held()

    driver.run(scenario, retry_timeout=1.0)


def test_max_hold_counts_from_the_grant(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        lock = driver.client.lock("a", ttl=600, max_hold=60)
        first = await driver.call(lock.acquire())

        async def second() -> float:
            """Return the time at which `max_hold` expires."""
            async with driver.inside(lock) as grant:
                return time.monotonic() + float(grant.remaining())

        waiting = driver.spawn(second)
        await driver.until(lambda: driver.cluster.queue("a") == 1)
        started = time.monotonic()
        await driver.until(lambda: time.monotonic() > started + 0.5)
        assert first.remaining() < 59
        free = time.monotonic()
        assert await driver.call(first.release())
        assert free + 59 < await driver.join(waiting) < time.monotonic() + 60

    driver.run(scenario)


def test_a_lock_is_lost_after_max_hold(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        grant = await driver.call(driver.client.lock("a", max_hold=0.2).acquire())
        await driver.until(grant.lost.is_set)
        with pytest.raises(LockLost, match="max_hold expired"):
            grant.ensure_held()

    driver.run(scenario)


def test_unencodable_meta_does_not_affect_other_locks(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.lock("a")) as grant:
            with pytest.raises(TypeError):
                await driver.call(driver.client.lock("b", meta={"x": object()}).acquire())
            async with driver.inside(driver.client.lock("b")):
                grant.ensure_held()

    driver.run(scenario)


def test_a_wait_longer_than_the_retry_timeout_survives_a_disconnect(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        locks = [
            driver.client.lock("a"),
            driver.client.lock("b", "c"),
            driver.client.election("e").lead(),
        ]
        grants = [await driver.call(taking.acquire()) for taking in locks]
        others = [
            driver.spawn(lambda taking=taking: driver.call(taking.acquire())) for taking in locks
        ]
        await driver.until(lambda: driver.cluster.queue("a") == driver.cluster.queue("b") == 1)
        started = time.monotonic()
        await driver.until(lambda: time.monotonic() > started + 1.2)
        driver.cluster.hang_up()
        await driver.until(lambda: driver.cluster.queue("a") == driver.cluster.queue("b") == 1)
        for grant, other in zip(grants, others, strict=True):
            assert await driver.call(grant.release())
            assert (await driver.join(other)).token > grant.token

    driver.run(scenario, retry_timeout=1.0)


def test_an_open_transaction_keeps_its_session_from_idling_out(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "IDLE_TIMEOUT", 0.0)

    async def scenario(driver: Driver) -> None:
        transaction = driver.client.transaction(["orders"], ttl=3, timeout=60)
        async with driver.inside(transaction):
            begun = time.monotonic()
            await driver.until(lambda: time.monotonic() > begun + 3.8)
            await driver.call(transaction.vote("orders"))
        assert transaction.decision == "commit"

    driver.run(scenario)


def test_a_full_session_overflows_into_a_new_one(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "MAX_RESOURCES", 10)

    async def scenario(driver: Driver) -> None:
        grants = [await driver.call(driver.client.lock(f"l{n}").acquire()) for n in range(25)]
        assert driver.cluster.do(lambda server: len(server.machine.sessions.table.rows)) == 3
        for grant in grants:
            assert await driver.call(grant.release())

    driver.run(scenario)


def test_an_abort_by_the_cluster_raises(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        grant = await driver.call(driver.client.lock("a").acquire())

        async def last_vote() -> None:
            transaction = driver.client.transaction(["orders"], decide="auto", guards=[grant])
            async with driver.inside(transaction):
                await driver.call(grant.release())
                await driver.call(transaction.vote("orders"))

        with pytest.raises(TransactionDecided, match="was aborted: guard"):
            await last_vote()
        async with driver.inside(driver.client.transaction(["orders"])) as given_up:
            await driver.call(given_up.rollback())
        term = await driver.call(driver.client.election("e").lead().acquire())
        with pytest.raises(Malformed, match="cannot be a guard"):
            await run_empty_block(driver, driver.client.transaction(["orders"], guards=[term]))

    driver.run(scenario)


def test_a_failing_callback_does_not_stop_ring_updates(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        ring = driver.client.ring("cache")
        seen: list[int] = []

        def fail(members: dict[str, Any]) -> None:
            seen.append(len(members))
            raise ZeroDivisionError

        await driver.call(ring.watch(fail))
        for count in (1, 2):
            driver.put(f"/v1/rings/cache/members/m{count}")
            await driver.until(lambda count=count: bool(seen) and seen[-1] == count)
        assert len(await driver.call(ring.members())) == 2

    driver.run(scenario)


def test_close_ends_every_wait(cluster: InspectedCluster) -> None:
    client = Client(cluster.address)
    ended: list[BaseException] = []

    def waits(what: Any) -> threading.Thread:
        def run() -> None:
            try:
                what()
            except BaseException as error:  # noqa: BLE001
                ended.append(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    with Client(cluster.address) as other, other.lock("a"):
        watch = client.watch("rings/").ready()
        threads = [waits(client.lock("a").acquire), waits(watch.__next__)]
        cluster.until(lambda server: server.machine.locks.get("a").queue == 1)
        watch.close()
        threads[1].join(5)
        assert [type(error) for error in ended] == [StopIteration]
        client.close()
        threads[0].join(5)
        assert isinstance(ended[-1], Misused)


def test_a_block_may_end_in_another_thread_or_task(cluster: InspectedCluster) -> None:
    with Client(cluster.address) as client:
        lock = client.lock("a")
        for step in (lock.__enter__, lambda: lock.__exit__(None, None, None)):
            thread = threading.Thread(target=step)
            thread.start()
            thread.join()
    assert cluster.holders("a") == []

    async def tasks() -> None:
        async with AsyncClient(cluster.address) as client:
            lock = client.lock("a")
            await asyncio.create_task(lock.__aenter__())
            assert cluster.holders("a")
            await asyncio.create_task(lock.__aexit__(None, None, None))
            assert cluster.holders("a") == []

    asyncio.run(tasks())


def test_locks_of_a_closed_event_loop_expire(cluster: InspectedCluster) -> None:
    async def forget() -> None:
        await AsyncClient(cluster.address).lock("a", ttl=2).acquire()

    asyncio.run(forget())
    cluster.until(lambda server: not server.machine.locks.get("a").holders)


def test_a_release_that_failed_does_not_free_the_next_grant(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        lock = driver.client.lock("a")
        first = await driver.call(lock.acquire())
        driver.cluster.do(lambda server: server.node.faults.extend(["overloaded"] * 1_000))
        with pytest.raises(Overloaded):
            await driver.call(first.release())
        driver.cluster.do(lambda server: server.node.faults.clear())
        again = await driver.call(lock.acquire())
        assert again.token > first.token
        async with driver.inside(driver.client.lock("b")):  # give the sweeper time to run
            assert driver.cluster.holders("a") == [again.owner]
        assert await driver.call(again.release())

    driver.run(scenario, retry_timeout=1.0)


def test_a_multi_lock_is_released_after_one_lock_was_revoked(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        both = await driver.call(driver.client.lock("a", "b").acquire())
        with driver.cluster.client() as other:
            other._core.request("DELETE", "/v1/locks/a")
        assert not await driver.call(both.release())
        assert driver.cluster.holders("b") == []

    driver.run(scenario)


def test_a_function_whose_body_would_run_without_the_lock_is_refused(driver: Driver) -> None:
    async def later() -> None:
        pass

    def now() -> None:
        pass

    async def scenario(driver: Driver) -> None:
        wrong = now if isinstance(driver, AsyncDriver) else later
        with pytest.raises(TypeError, match=f"{wrong.__name__} is (a|not a) coroutine function"):
            driver.client.synchronized("a")(wrong)

    driver.run(scenario)


def test_an_acquire_switches_session_when_its_lease_expires(driver: Driver) -> None:
    """Cluster time stops without a leader, but the client's lease keeps running."""

    def session_of(name: str) -> int | None:
        return driver.cluster.do(lambda server: server.machine.locks.get(name).holders[0].session)

    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.lock("warm", ttl=2)):
            expired = session_of("warm")
        driver.cluster.stop_leading()
        taking = driver.spawn(lambda: driver.call(driver.client.lock("a", "b", ttl=2).acquire()))
        begun = time.monotonic()
        await driver.until(lambda: time.monotonic() > begun + 2.3)
        driver.cluster.lead_again()
        grant = await driver.join(taking)
        assert session_of("b") not in (None, expired)
        assert grant.remaining() > 0
        assert await driver.call(grant.release())

    driver.run(scenario)
