"""Failures of callers, callbacks and the cluster at awkward moments."""

from __future__ import annotations

import asyncio
import threading
import time
from typing import Any

import pytest

from raftcoord.client import AsyncClient, Client, LockLost, Misused, leases
from raftcoord.errors import Malformed, Overloaded, TransactionDecided
from tests.client.harness import Face, InLoop, Site, leave


def test_the_outer_block_keeps_what_an_inner_one_gave_back(face: Face) -> None:
    async def story(face: Face) -> None:
        lock = face.client.lock("a", reentrant=True)
        async with face.inside(lock) as outer:
            async with face.inside(lock) as inner:
                assert await face.do(inner.release())
                assert not await face.do(inner.release())
                with pytest.raises(LockLost, match="it was released"):
                    inner.ensure_held()
            assert face.site.holders("a") == [outer.owner]
            outer.ensure_held()
        assert face.site.holders("a") == []

    face.tell(story)


def test_one_of_several_is_taken_once_more(face: Face) -> None:
    async def story(face: Face) -> None:
        async with face.inside(face.client.lock("a", "b")) as both:
            async with face.inside(face.client.lock("b", reentrant=True)) as one:
                assert (one.name, one.tokens) == ("b", {"b": both.tokens["b"]})
            assert face.site.holders("a") == face.site.holders("b") == [both.owner]
        assert face.site.holders("b") == []

    face.tell(story)


def test_a_release_that_fails_is_made_good(face: Face) -> None:
    async def story(face: Face) -> None:
        async with face.inside(face.client.lock("kept")) as kept:
            grant = await face.do(face.client.lock("a").acquire())
            face.site.do(lambda house: house.node.faults.extend(["overloaded"] * 1_000))
            with pytest.raises(Overloaded):
                await face.do(grant.release())
            face.site.do(lambda house: house.node.faults.clear())
            await face.until(lambda: not face.site.holders("a"))
            kept.ensure_held()

    face.tell(story, patience=1.0)


def test_the_longest_hold_begins_with_the_grant_and_not_with_the_wait(face: Face) -> None:
    async def story(face: Face) -> None:
        lock = face.client.lock("a", ttl=600, max_hold=60)
        first = await face.do(lock.acquire())

        async def second() -> float:
            """Return the time at which `max_hold` expires."""
            async with face.inside(lock) as grant:
                return time.monotonic() + float(grant.remaining())

        waiting = face.beside(second)
        await face.until(lambda: face.site.queue("a") == 1)
        asked = time.monotonic()
        await face.until(lambda: time.monotonic() > asked + 0.5)
        assert first.remaining() < 59
        free = time.monotonic()
        assert await face.do(first.release())
        assert free + 59 < await face.joined(waiting) < time.monotonic() + 60

    face.tell(story)


def test_a_lock_that_is_held_for_too_long_is_told_as_lost(face: Face) -> None:
    async def story(face: Face) -> None:
        grant = await face.do(face.client.lock("a", max_hold=0.2).acquire())
        await face.until(grant.lost.is_set)
        with pytest.raises(LockLost, match="as long as it may"):
            grant.ensure_held()

    face.tell(story)


def test_meta_that_cannot_be_sent_harms_nobody_else(face: Face) -> None:
    async def story(face: Face) -> None:
        async with face.inside(face.client.lock("a")) as grant:
            with pytest.raises(TypeError):
                await face.do(face.client.lock("b", meta={"x": object()}).acquire())
            async with face.inside(face.client.lock("b")):
                grant.ensure_held()

    face.tell(story)


def test_who_waits_longer_than_the_client_is_patient_goes_on_behind_a_break(face: Face) -> None:
    async def story(face: Face) -> None:
        takings = [
            face.client.lock("a"),
            face.client.lock("b", "c"),
            face.client.election("e").lead(),
        ]
        grants = [await face.do(taking.acquire()) for taking in takings]
        others = [
            face.beside(lambda taking=taking: face.do(taking.acquire())) for taking in takings
        ]
        await face.until(lambda: face.site.queue("a") == face.site.queue("b") == 1)
        asked = time.monotonic()
        await face.until(lambda: time.monotonic() > asked + 1.2)
        face.site.hang_up()
        await face.until(lambda: face.site.queue("a") == face.site.queue("b") == 1)
        for grant, other in zip(grants, others, strict=True):
            assert await face.do(grant.release())
            assert (await face.joined(other)).token > grant.token

    face.tell(story, patience=1.0)


def test_who_waits_keeps_the_place_however_long_it_takes(
    face: Face, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "IDLE", 0.0)

    async def story(face: Face) -> None:
        transaction = face.client.transaction(["orders"], ttl=3, timeout=60)
        async with face.inside(transaction):
            begun = time.monotonic()
            await face.until(lambda: time.monotonic() > begun + 3.8)
            await face.do(transaction.vote("orders"))
        assert transaction.decision == "commit"

    face.tell(story)


def test_a_session_holds_so_much_and_another_one_the_rest(
    face: Face, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "HOLDINGS", 10)

    async def story(face: Face) -> None:
        grants = [await face.do(face.client.lock(f"l{n}").acquire()) for n in range(25)]
        assert face.site.do(lambda house: len(house.machine.sessions.table.rows)) == 3
        for grant in grants:
            assert await face.do(grant.release())

    face.tell(story)


def test_an_abort_that_nobody_here_asked_for_is_told(face: Face) -> None:
    async def story(face: Face) -> None:
        grant = await face.do(face.client.lock("a").acquire())

        async def last_vote() -> None:
            transaction = face.client.transaction(["orders"], decide="auto", guards=[grant])
            async with face.inside(transaction):
                await face.do(grant.release())
                await face.do(transaction.vote("orders"))

        with pytest.raises(TransactionDecided, match="was aborted: guard"):
            await last_vote()
        async with face.inside(face.client.transaction(["orders"])) as given_up:
            await face.do(given_up.rollback())
        term = await face.do(face.client.election("e").lead().acquire())
        with pytest.raises(Malformed, match="is no guard"):
            await leave(face, face.client.transaction(["orders"], guards=[term]))

    face.tell(story)


def test_a_ring_is_followed_though_those_who_are_told_fail(face: Face) -> None:
    async def story(face: Face) -> None:
        ring = face.client.ring("cache")
        seen: list[int] = []

        def fail(members: dict[str, Any]) -> None:
            seen.append(len(members))
            raise ZeroDivisionError

        await face.do(ring.watch(fail))
        for count in (1, 2):
            face.put(f"/v1/rings/cache/members/m{count}")
            await face.until(lambda count=count: bool(seen) and seen[-1] == count)
        assert len(await face.do(ring.members())) == 2

    face.tell(story)


def test_close_ends_every_wait(here: Site) -> None:
    client = Client(here.address)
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

    with Client(here.address) as other, other.lock("a"):
        watch = client.watch("rings/").ready()
        threads = [waits(client.lock("a").acquire), waits(watch.__next__)]
        here.until(lambda house: house.machine.locks.get("a").queue == 1)
        watch.close()
        threads[1].join(5)
        assert [type(error) for error in ended] == [StopIteration]
        client.close()
        threads[0].join(5)
        assert isinstance(ended[-1], Misused)


def test_a_block_may_end_in_another_thread_or_task(here: Site) -> None:
    with Client(here.address) as client:
        lock = client.lock("a")
        for step in (lock.__enter__, lambda: lock.__exit__(None, None, None)):
            thread = threading.Thread(target=step)
            thread.start()
            thread.join()
    assert here.holders("a") == []

    async def tasks() -> None:
        async with AsyncClient(here.address) as client:
            lock = client.lock("a")
            await asyncio.create_task(lock.__aenter__())
            assert here.holders("a")
            await asyncio.create_task(lock.__aexit__(None, None, None))
            assert here.holders("a") == []

    asyncio.run(tasks())


def test_what_a_loop_left_behind_ends_with_its_lease(here: Site) -> None:
    async def forget() -> None:
        await AsyncClient(here.address).lock("a", ttl=2).acquire()

    asyncio.run(forget())
    here.until(lambda house: not house.machine.locks.get("a").holders)


def test_a_release_that_failed_does_not_free_the_next_grant(face: Face) -> None:
    async def story(face: Face) -> None:
        lock = face.client.lock("a")
        first = await face.do(lock.acquire())
        face.site.do(lambda house: house.node.faults.extend(["overloaded"] * 1_000))
        with pytest.raises(Overloaded):
            await face.do(first.release())
        face.site.do(lambda house: house.node.faults.clear())
        again = await face.do(lock.acquire())
        assert again.token > first.token
        async with face.inside(face.client.lock("b")):  # give the sweeper time to run
            assert face.site.holders("a") == [again.owner]
        assert await face.do(again.release())

    face.tell(story, patience=1.0)


def test_of_several_the_others_are_given_back_where_one_was_taken_by_force(face: Face) -> None:
    async def story(face: Face) -> None:
        both = await face.do(face.client.lock("a", "b").acquire())
        with face.site.client() as other:
            other._core.ask("DELETE", "/v1/locks/a")
        assert not await face.do(both.release())
        assert face.site.holders("b") == []

    face.tell(story)


def test_a_function_whose_body_would_run_without_the_lock_is_refused(face: Face) -> None:
    async def later() -> None:
        pass

    def now() -> None:
        pass

    async def story(face: Face) -> None:
        wrong = now if isinstance(face, InLoop) else later
        with pytest.raises(TypeError, match=f"{wrong.__name__} is (a|no) coroutine function"):
            face.client.synchronized("a")(wrong)

    face.tell(story)


def test_a_session_that_ended_here_takes_its_request_along(face: Face) -> None:
    """Cluster time stops without a leader, but the client's lease keeps running."""

    async def story(face: Face) -> None:
        async with face.inside(face.client.lock("warm", ttl=2)):
            pass
        face.site.stop_leading()
        taking = face.beside(lambda: face.do(face.client.lock("a", "b", ttl=2).acquire()))
        begun = time.monotonic()
        await face.until(lambda: time.monotonic() > begun + 2.3)
        face.site.lead_again()
        grant = await face.joined(taking)
        sessions = face.site.do(lambda house: set(house.machine.sessions.table.rows))
        assert grant._held.lease.id in sessions
        holder = face.site.do(lambda house: house.machine.locks.get("b").holders[0])
        assert holder.session == grant._held.lease.id
        assert await face.do(grant.release())

    face.tell(story)
