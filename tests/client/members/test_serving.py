"""Serving blocks, drains, and the ranges that callbacks receive."""

from __future__ import annotations

import asyncio
import pickle
import threading
from collections.abc import Iterator
from contextvars import copy_context
from typing import Any

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.client import Malformed, Misused, NotOwner, Range, Ring
from raftcoord.client.rings.assignments import AssignmentReader
from raftcoord.hashring import ALGORITHMS
from tests.client.harness import WAIT_TIMEOUT, Driver, InspectedCluster
from tests.client.members.scenes import (
    KEY,
    KEYS,
    SlowCallback,
    listed,
    serves_all,
    serves_none,
    sole_owner,
    stays_true,
)
from tests.server.harness import until


def test_handover_waits_for_open_blocks_then_for_on_revoked(
    driver: Driver, elsewhere: Ring
) -> None:
    async def scenario(driver: Driver) -> None:
        revoked: list[Any] = []
        old = await sole_owner(driver, on_revoked=revoked.append)
        async with driver.inside(old.serving(KEY)) as mine:
            assert mine == old.range_of(KEY)
            await driver.call(old.update(state="draining"))
            new = elsewhere.join("new")
            await driver.until(lambda: serves_none(old))
            with pytest.raises(NotOwner, match=r"old .*'job:7'"):
                async with driver.inside(old.serving(KEY)):
                    pass
            await stays_true(driver, lambda: serves_none(new) and not revoked)
        await driver.until(lambda: serves_all(new))
        assert KEY in revoked[0]
        with new.serving(KEY) as theirs:
            assert theirs.token > mine.token  # type: ignore[operator]

    driver.run(scenario)


def test_a_block_does_not_delay_the_handover_of_other_keys(driver: Driver, elsewhere: Ring) -> None:
    async def scenario(driver: Driver) -> None:
        old = await sole_owner(driver)
        with elsewhere.join("new"):
            kept = next(key for key in KEYS if elsewhere.get(key) == "old")
        await driver.until(lambda: serves_all(old))
        with old.serving(kept):
            new = elsewhere.join("new")
            await driver.until(lambda: not serves_none(new))

    driver.run(scenario)


@pytest.mark.parametrize("ending", ["exception", "abandoned"])
def test_a_block_that_ends_abnormally_frees_its_key(driver: Driver, ending: str) -> None:
    async def scenario(driver: Driver) -> None:
        old = await sole_owner(driver)
        if ending == "abandoned":  # as when a signal handler raises at the start of `__exit__`
            old.serving(KEY).__enter__()
        else:
            with pytest.raises(ZeroDivisionError), old.serving(KEY):
                raise ZeroDivisionError
        await driver.call(old.drain())

    driver.run(scenario)


def test_no_key_is_served_before_on_assigned_returns(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        ring, load = driver.client.ring("r"), SlowCallback(driver)
        await driver.call(ring.configure(handoff=True))
        member = await driver.call(ring.join("m", on_assigned=load.function))
        await load.started()
        assert serves_none(member)
        with pytest.raises(NotOwner), member.serving(KEY):
            pass
        load.finish.set()
        await driver.until(lambda: serves_all(member))

    driver.run(scenario)


def test_a_failing_on_assigned_does_not_block_a_drain(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        ring, seen = driver.client.ring("r"), list[str]()

        def fail(_: object) -> None:
            seen.append("assigned")
            raise SystemExit if not hasattr(driver.client, "__aenter__") else OSError

        await driver.call(ring.configure(handoff=True))
        options = {"on_assigned": fail, "on_revoked": lambda _: seen.append("revoked")}
        member = await driver.call(ring.join("m", **options))
        await driver.until(lambda: len(seen) > 1)
        assert serves_none(member)
        await driver.call(member.drain())
        assert seen[-1] == "revoked"

    driver.run(scenario)


def test_serving_needs_handoff(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.ring("r").join("m")) as member:
            for _ in ("before its first ranges", "with ranges"):
                with pytest.raises(Misused, match="handoff=True"), member.serving(KEY):
                    pass
                await driver.until(lambda: serves_all(member))

    driver.run(scenario)


def test_serving_refuses_keys_when_the_session_has_ended(driver: Driver, elsewhere: Ring) -> None:
    async def scenario(driver: Driver) -> None:
        old = await sole_owner(driver)
        with old.serving(KEY):
            driver.cluster.end_sessions()
            with pytest.raises(NotOwner), old.serving(KEY):
                pass
            await stays_true(driver, lambda: not elsewhere.members())
        await driver.until(lambda: serves_all(old))

    driver.run(scenario)


def test_drain_returns_when_the_ranges_are_handed_over(driver: Driver, elsewhere: Ring) -> None:
    async def scenario(driver: Driver) -> None:
        flush = SlowCallback(driver)
        old = await sole_owner(driver, on_revoked=flush.function)
        elsewhere.join("new")
        with pytest.raises(TimeoutError, match="still draining"):
            await driver.call(old.drain(0.05))
        flush.finish.set()
        for _ in ("draining", "drained"):
            await driver.call(old.drain())
            assert not driver.cluster.do(lambda s: s.machine.rings.handoff.waited_for("r"))
        assert listed(driver.cluster)["old"]["state"] == "draining"
        await driver.call(old.update(state="active"))
        await driver.until(lambda: not serves_none(old))

    driver.run(scenario)


@pytest.mark.parametrize("state", ["active", None])
@pytest.mark.parametrize("is_waiting", [True, False], ids=["waiting", "starting"])
def test_drain_raises_if_the_member_is_reactivated(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch, state: Any, is_waiting: bool
) -> None:
    refresh, may_refresh = AssignmentReader.refresh, threading.Event()

    async def delayed_refresh(reader: AssignmentReader) -> None:
        while not may_refresh.is_set():
            await asyncio.sleep(0.001)
        await refresh(reader)

    async def scenario() -> None:
        revoking, may_return = asyncio.Event(), asyncio.Event()

        async def flush(ranges: Any) -> None:
            revoking.set()
            await may_return.wait()

        async with cluster.async_client() as client, asyncio.timeout(WAIT_TIMEOUT):
            await client.ring("r").configure(handoff=True)
            member = await client.ring("r").join("old", on_revoked=flush)
            await until(lambda: serves_all(member))
            monkeypatch.setattr(AssignmentReader, "refresh", delayed_refresh)
            draining = asyncio.create_task(member.drain())
            await revoking.wait()
            if is_waiting:
                may_refresh.set()
                await until(lambda: bool(member._active._drains))
            await member.update(weight=2)
            assert not draining.done(), "only a change of the state ends a drain"
            await member.update(state=state)
            may_refresh.set()
            may_return.set()
            with pytest.raises(Misused, match="old was set to active") as raised:
                await draining
            assert raised.value.fields["reason"] == "reactivated"
            await until(lambda: serves_all(member))
            await member.drain()
            assert serves_none(member)

    asyncio.run(scenario())


def test_drain_waits_for_the_block_of_another_request_in_its_thread(
    cluster: InspectedCluster,
) -> None:
    def dependency() -> Iterator[Range]:
        with member.serving(KEY) as mine:
            yield mine

    with cluster.client() as client:
        client.ring("r").configure(handoff=True)
        member = client.ring("r").join("old")
        wait_for(lambda: serves_all(member), "the member to own all keys")
        request = dependency()
        copy_context().run(next, request)  # as the thread pool of FastAPI does
        with pytest.raises(TimeoutError):
            copy_context().run(member.drain, 0.05)
        request.close()
        member.drain()


def test_a_callback_may_leave_in_a_task_that_it_awaits(cluster: InspectedCluster) -> None:
    async def scenario() -> None:
        joined, left = asyncio.Event(), asyncio.Event()

        async def leave(ranges: Any) -> None:
            await joined.wait()
            await asyncio.gather(member.leave())
            left.set()

        async with cluster.async_client() as client:
            member = await client.ring("r").join("old", on_assigned=leave)
            joined.set()
            await asyncio.wait_for(left.wait(), WAIT_TIMEOUT)

    asyncio.run(scenario())
    assert listed(cluster) == {}


def test_drain_rejects_a_call_that_could_never_return(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        old = await sole_owner(driver)
        with old.serving(KEY), pytest.raises(Misused, match="would wait forever"):
            await driver.call(old.drain())
        with pytest.raises(Malformed, match="timeout"):
            await driver.call(old.drain(-1))
        assert serves_all(old)

    driver.run(scenario)


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_key_in_range_uses_the_hash_of_the_ring(driver: Driver, algorithm: Any) -> None:
    async def scenario(driver: Driver) -> None:
        ring, assigned, revoked = driver.client.ring("r"), list[Any](), list[Any]()
        await driver.call(ring.configure(handoff=True, hash=algorithm))
        options = {"on_assigned": assigned.append, "on_revoked": revoked.append}
        old = await driver.call(ring.join("old", **options))
        await driver.until(lambda: serves_all(old))
        new = await driver.call(ring.join("new"))
        await driver.until(lambda: all(old.range_of(key) or new.range_of(key) for key in KEYS))
        await driver.until(lambda: not serves_none(new))
        for key in KEYS:
            has_moved = new.range_of(key) is not None
            assert key in assigned[0]
            assert (key in revoked[0]) == has_moved
            assert sum(key in each for each in revoked[0]) == has_moved
            assert key in pickle.loads(pickle.dumps(new.range_of(key) or old.range_of(key)))
        first, last, token = mine = revoked[0][0]
        assert isinstance(mine, Range)
        assert mine == Range(first, last, token) == (first, last, token)
        assert mine in revoked[0]
        assert token in mine
        with pytest.raises(TypeError, match="key"):
            assert KEY.encode() in mine

    driver.run(scenario)
