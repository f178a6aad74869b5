"""Elections, slots, transactions, rings and watches, with both kinds of client."""

from __future__ import annotations

import asyncio
import gc
import time
from typing import Any

import pytest

from raftcoord.client import AsyncClient, Change, LockTimeout
from raftcoord.client.transport.cluster import Caller
from raftcoord.errors import GuardFailed, Malformed, TransactionDecided, VotesMissing
from tests.client.harness import Face, InLoop, Site, following, leave


def test_one_leads_and_the_next_one_knows_how_far_the_work_had_come(face: Face) -> None:
    async def story(face: Face) -> None:
        election = face.client.election("jobs/nightly")

        async def second() -> Any:
            async with face.inside(election.lead()):
                return (await face.do(election.state()))["value"]

        async with face.inside(election.lead(value=1)) as term:
            state = await face.do(election.state())
            assert state["leader"]["token"] == term.token
            waiting = face.beside(second)
            await face.do(term.proclaim({"done": 7}))
            await face.until(lambda: candidates(face) == 1)
        assert await face.joined(waiting) == {"done": 7}
        assert (await face.do(election.state()))["leader"] is None

    face.tell(story)


def candidates(face: Face) -> int:
    """Return the number of waiting candidates."""
    return face.site.do(lambda house: house.machine.elections.get("jobs/nightly").queue)


def test_a_slot_goes_to_one_call_of_all(face: Face) -> None:
    async def story(face: Face) -> None:
        assert await face.do(face.client.once("report", "monday"))
        assert not await face.do(face.client.once("report", "monday"))
        assert await face.do(face.client.once("report", "tuesday"))

    face.tell(story)


def test_a_block_that_ends_commits_and_one_that_fails_rolls_back(face: Face) -> None:
    async def story(face: Face) -> None:
        client = face.client
        async with face.inside(client.transaction(["orders", "stock"])) as done:
            await face.do(done.vote("orders", "stock"))
        assert done.decision == "commit"
        assert (await face.do(client.transaction_state(done.id)))["state"] == "committed"
        failed = client.transaction(["orders"])
        with pytest.raises(ZeroDivisionError):
            await fail_inside(face, failed)
        assert (await face.do(client.transaction_state(failed.id)))["decision"] == "abort"
        with pytest.raises(VotesMissing):
            await leave(face, client.transaction(["orders"]))

    face.tell(story)


async def fail_inside(face: Face, transaction: Any) -> None:
    """Raise inside the transaction's block."""
    async with face.inside(transaction):
        raise ZeroDivisionError


def test_who_lost_the_lock_cannot_commit(face: Face) -> None:
    async def story(face: Face) -> None:
        client = face.client
        grant = await face.do(client.lock("a").acquire())

        async def late() -> None:
            async with face.inside(client.transaction(["orders"], guards=[grant])) as late:
                await face.do(late.vote("orders"))
                await face.do(grant.release())

        with pytest.raises(TransactionDecided, match="a guard of transaction"):
            await late()
        with pytest.raises(GuardFailed):
            await leave(face, client.transaction(["orders"], guards=[grant]))

    face.tell(story)


def test_a_ring_is_looked_up_here_and_followed(face: Face) -> None:
    async def story(face: Face) -> None:
        ring = face.client.ring("cache")
        assert await face.do(ring.get("user:7")) is None
        seen: list[set[str]] = []
        await face.do(ring.watch(lambda members: seen.append(set(members))))
        for name in ("m1", "m2"):
            face.put(f"/v1/rings/cache/members/{name}")
        await face.until(lambda: bool(seen) and seen[-1] == {"m1", "m2"})
        found = await face.do(ring.get_many(["a", "b", "c", "d"]))
        assert found["a"] == await face.do(ring.get("a"))
        assert set(found.values()) == {"m1", "m2"}
        assert len(await face.do(ring.replicas("a", 5))) == 2

    face.tell(story)


def test_a_watch_misses_nothing_where_its_connection_breaks(face: Face) -> None:
    async def story(face: Face) -> None:
        watch = face.client.watch("locks/")
        await face.do(watch.ready())
        tokens = []
        for number in range(6):
            async with face.inside(face.client.lock(f"l{number}")) as grant:
                tokens.append(grant.token)
            if number % 2:
                face.site.hang_up()
        told: list[Change] = []
        while len(told) < 12:
            told.append(await following(face, watch))
        granted = [change for change in told if change.kind == "lock.granted"]
        assert [change.data["token"] for change in granted] == tokens
        assert [change.path for change in granted] == [f"locks/l{n}" for n in range(6)]
        await face.do(watch.close())

    face.tell(story)


def test_a_watch_that_nobody_closes_leaves_no_error_in_the_log(here: Site) -> None:
    async def story() -> list[dict[str, Any]]:
        logged: list[dict[str, Any]] = []
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda loop, context: logged.append(context))
        async with AsyncClient(here.address) as client:
            watch = await client.watch().ready()
        listening = watch._watching._task
        assert listening is not None
        await asyncio.wait([listening])
        del watch, listening
        gc.collect()
        return logged

    assert asyncio.run(story()) == []


def test_a_watch_goes_on_when_no_node_was_there_for_long(
    face: Face, monkeypatch: pytest.MonkeyPatch
) -> None:
    gone = 0.0

    async def open_(caller: Caller, url: str) -> Any:
        if time.monotonic() < gone:
            raise ConnectionRefusedError("nobody is there")
        return await connect(caller, url)

    async def story(face: Face) -> None:
        nonlocal gone
        watch = face.client.watch("rings/")
        await face.do(watch.ready())
        gone = time.monotonic() + 0.5
        face.site.hang_up()
        waiting = face.beside(lambda: following(face, watch))
        await face.until(lambda: time.monotonic() > gone)
        face.put("/v1/rings/new")
        assert (await face.joined(waiting)).path == "rings/new"
        await face.do(watch.close())

    connect = Caller._open
    monkeypatch.setattr(Caller, "_open", open_)
    face.tell(story, patience=0.1)


def test_a_function_runs_with_a_lock_of_its_arguments(face: Face) -> None:
    async def story(face: Face) -> None:
        client = face.client
        ran: list[str] = []
        work = working(face, ran)
        ship = client.synchronized("{f_name}/{order[id]}")(work)
        once = client.synchronized("work/{order[id]}", if_locked="skip")(work)
        strict = client.synchronized("work/{order[id]}", if_locked="raise")(work)
        assert await face.do(ship({"id": 7})) == "work/7"
        async with face.inside(client.lock("work/7")):

            async def others() -> None:
                assert await face.do(once({"id": 7})) is None
                assert await face.do(once({"id": 8})) == "work/8"
                with pytest.raises(LockTimeout):
                    await face.do(strict({"id": 7}))

            await face.joined(face.beside(others))
        assert ran == ["work/7", "work/8"]
        with pytest.raises(Malformed, match="no parameter 'user'"):
            client.synchronized("{user}")(work)
        with pytest.raises(Malformed, match="if_locked is 'never'"):
            client.synchronized("a", if_locked="never")

    face.tell(story)


def working(face: Face, ran: list[str]) -> Any:
    """Return a function for the driver's client that records the lock held while it runs."""

    def note(order: dict[str, int]) -> str:
        name = f"work/{order['id']}"
        assert len(face.site.holders(name)) == 1
        ran.append(name)
        return name

    def work(order: dict[str, int]) -> str:
        return note(order)

    if isinstance(face, InLoop):

        async def work(order: dict[str, int]) -> str:  # type: ignore[no-redef]
            return note(order)

    return work


def test_work_begins_anew_with_the_next_term(face: Face) -> None:
    async def story(face: Face) -> None:
        terms: list[Any] = []

        def begin(term: Any) -> bool:
            """Expire the first term, and return whether this is the second."""
            terms.append(term)
            if len(terms) == 1:
                face.site.advance(61)
            return len(terms) == 2

        async def waits(term: Any) -> str:
            if not begin(term):
                await asyncio.Event().wait()  # cancelled by the loss
            return "done"

        def blocks(term: Any) -> str:
            if not begin(term):
                assert term.lost.wait(60)
            return "done"

        election = face.client.election("beat")
        work = waits if isinstance(face, InLoop) else blocks
        assert await face.do(election.run(work, ttl=60)) == "done"
        assert len(terms) == 2
        assert terms[1].token > terms[0].token

    face.tell(story)
