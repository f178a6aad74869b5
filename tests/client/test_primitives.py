"""Elections, slots, transactions, rings and watches, with both kinds of client."""

from __future__ import annotations

import asyncio
import gc
import time
from typing import Any

import pytest

from raftcoord.client import AsyncClient, Change, LockTimeout
from raftcoord.client.transport.nodes import Nodes
from raftcoord.errors import GuardFailed, Malformed, TransactionDecided, VotesMissing
from tests.client.harness import AsyncDriver, Driver, InspectedCluster, next_change, run_empty_block


def test_the_next_leader_sees_the_proclaimed_value(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        election = driver.client.election("jobs/nightly")

        async def second() -> Any:
            async with driver.inside(election.lead()):
                return (await driver.call(election.state()))["value"]

        async with driver.inside(election.lead(value=1)) as term:
            state = await driver.call(election.state())
            assert state["leader"]["token"] == term.token
            waiting = driver.spawn(second)
            await driver.call(term.proclaim({"done": 7}))
            await driver.until(lambda: candidates(driver) == 1)
        assert await driver.join(waiting) == {"done": 7}
        assert (await driver.call(election.state()))["leader"] is None

    driver.run(scenario)


def candidates(driver: Driver) -> int:
    """Return the number of waiting candidates."""
    return driver.cluster.do(lambda server: server.machine.elections.get("jobs/nightly").queue)


def test_only_one_call_claims_a_slot(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        assert await driver.call(driver.client.once("report", "monday"))
        assert not await driver.call(driver.client.once("report", "monday"))
        assert await driver.call(driver.client.once("report", "tuesday"))

    driver.run(scenario)


def test_a_block_that_ends_commits_and_one_that_fails_rolls_back(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        client = driver.client
        async with driver.inside(client.transaction(["orders", "stock"])) as done:
            await driver.call(done.vote("orders", "stock"))
        assert done.decision == "commit"
        assert (await driver.call(client.transaction_state(done.id)))["state"] == "committed"
        failed = client.transaction(["orders"])
        with pytest.raises(ZeroDivisionError):
            await fail_inside(driver, failed)
        assert (await driver.call(client.transaction_state(failed.id)))["decision"] == "abort"
        with pytest.raises(VotesMissing):
            await run_empty_block(driver, client.transaction(["orders"]))

    driver.run(scenario)


async def fail_inside(driver: Driver, transaction: Any) -> None:
    """Raise inside the transaction's block."""
    async with driver.inside(transaction):
        raise ZeroDivisionError


def test_a_lost_guard_prevents_the_commit(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        client = driver.client
        grant = await driver.call(client.lock("a").acquire())

        async def late() -> None:
            async with driver.inside(client.transaction(["orders"], guards=[grant])) as late:
                await driver.call(late.vote("orders"))
                await driver.call(grant.release())

        with pytest.raises(TransactionDecided, match="a guard of transaction"):
            await late()
        with pytest.raises(GuardFailed):
            await run_empty_block(driver, client.transaction(["orders"], guards=[grant]))

    driver.run(scenario)


def test_local_lookups_follow_ring_changes(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        ring = driver.client.ring("cache")
        assert await driver.call(ring.get("user:7")) is None
        seen: list[set[str]] = []
        await driver.call(ring.watch(lambda members: seen.append(set(members))))
        for name in ("m1", "m2"):
            driver.put(f"/v1/rings/cache/members/{name}")
        await driver.until(lambda: bool(seen) and seen[-1] == {"m1", "m2"})
        found = await driver.call(ring.get_many(["a", "b", "c", "d"]))
        assert found["a"] == await driver.call(ring.get("a"))
        assert set(found.values()) == {"m1", "m2"}
        assert len(await driver.call(ring.replicas("a", 5))) == 2

    driver.run(scenario)


def test_a_watch_misses_nothing_across_disconnects(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        watch = driver.client.watch("locks/")
        await driver.call(watch.ready())
        tokens = []
        for number in range(6):
            async with driver.inside(driver.client.lock(f"l{number}")) as grant:
                tokens.append(grant.token)
            if number % 2:
                driver.cluster.hang_up()
        changes: list[Change] = []
        while len(changes) < 12:
            changes.append(await next_change(driver, watch))
        granted = [change for change in changes if change.kind == "lock.granted"]
        assert [change.data["token"] for change in granted] == tokens
        assert [change.path for change in granted] == [f"locks/l{n}" for n in range(6)]
        await driver.call(watch.close())

    driver.run(scenario)


def test_an_unclosed_watch_logs_no_error(cluster: InspectedCluster) -> None:
    async def scenario() -> list[dict[str, Any]]:
        logged: list[dict[str, Any]] = []
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda loop, context: logged.append(context))
        async with AsyncClient(cluster.address) as client:
            watch = await client.watch().ready()
        listening = watch._stream._task
        assert listening is not None
        await asyncio.wait([listening])
        del watch, listening
        gc.collect()
        return logged

    assert asyncio.run(scenario()) == []


@pytest.mark.usefixtures("patient_connecting")
def test_a_watch_resumes_after_a_long_outage(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    gone = 0.0

    async def open_(connection: Nodes, *arguments: Any) -> Any:
        if time.monotonic() < gone:
            raise ConnectionRefusedError("no node is listening")
        return await connect(connection, *arguments)

    async def scenario(driver: Driver) -> None:
        nonlocal gone
        watch = driver.client.watch("rings/")
        await driver.call(watch.ready())
        gone = time.monotonic() + 0.5
        driver.cluster.hang_up()
        waiting = driver.spawn(lambda: next_change(driver, watch))
        await driver.until(lambda: time.monotonic() > gone)
        driver.put("/v1/rings/new")
        assert (await driver.join(waiting)).path == "rings/new"
        await driver.call(watch.close())

    connect = Nodes._open
    monkeypatch.setattr(Nodes, "_open", open_)
    driver.run(scenario, retry_timeout=0.1)


def test_synchronized_formats_the_name_from_arguments(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        client = driver.client
        ran: list[str] = []
        work = make_work(driver, ran)
        ship = client.synchronized("{f_name}/{order[id]}")(work)
        once = client.synchronized("work/{order[id]}", if_locked="skip")(work)
        strict = client.synchronized("work/{order[id]}", if_locked="raise")(work)
        assert await driver.call(ship({"id": 7})) == "work/7"
        async with driver.inside(client.lock("work/7")):

            async def others() -> None:
                assert await driver.call(once({"id": 7})) is None
                assert await driver.call(once({"id": 8})) == "work/8"
                with pytest.raises(LockTimeout):
                    await driver.call(strict({"id": 7}))

            await driver.join(driver.spawn(others))
        assert ran == ["work/7", "work/8"]
        with pytest.raises(Malformed, match="no parameter 'user'"):
            client.synchronized("{user}")(work)
        with pytest.raises(Malformed, match="if_locked is 'never'"):
            client.synchronized("a", if_locked="never")

    driver.run(scenario)


def make_work(driver: Driver, ran: list[str]) -> Any:
    """Return a function for the driver's client that records the lock held while it runs."""

    def note(order: dict[str, int]) -> str:
        name = f"work/{order['id']}"
        assert len(driver.cluster.holders(name)) == 1
        ran.append(name)
        return name

    def work(order: dict[str, int]) -> str:
        return note(order)

    if isinstance(driver, AsyncDriver):

        async def work(order: dict[str, int]) -> str:  # type: ignore[no-redef]
            return note(order)

    return work


def test_run_restarts_the_work_in_the_next_term(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        terms: list[Any] = []

        def begin(term: Any) -> bool:
            """Expire the first term, and return whether this is the second."""
            terms.append(term)
            if len(terms) == 1:
                driver.cluster.advance(61)
            return len(terms) == 2

        async def waits(term: Any) -> str:
            if not begin(term):
                await asyncio.Event().wait()  # cancelled by the loss
            return "done"

        def blocks(term: Any) -> str:
            if not begin(term):
                assert term.lost.wait(60)
            return "done"

        election = driver.client.election("beat")
        work = waits if isinstance(driver, AsyncDriver) else blocks
        assert await driver.call(election.run(work, ttl=60)) == "done"
        assert len(terms) == 2
        assert terms[1].token > terms[0].token

    driver.run(scenario)
