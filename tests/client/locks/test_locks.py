"""Locks, with both kinds of client."""

from __future__ import annotations

import pytest

from raftcoord.client import LockLost, LockTimeout, WaitCancelled
from raftcoord.errors import AlreadyHeld, Deadlock, Malformed, NotHolder
from tests.client.harness import Face


def test_a_block_runs_with_the_lock_and_nobody_has_it_behind(face: Face) -> None:
    async def story(face: Face) -> None:
        lock = face.client.lock("orders/42", meta={"purpose": "ship"})
        async with face.inside(lock) as grant:
            assert face.site.holders("orders/42") == [grant.owner]
            assert (lock.owned(), lock.token) == (True, grant.token)
            assert 10 < lock.remaining() <= 15
            grant.ensure_held()
            seen = await face.do(lock.contenders())
            assert seen["holders"][0]["meta"] == {"purpose": "ship"}
        assert face.site.holders("orders/42") == []
        assert (lock.owned(), lock.token, lock.remaining()) == (False, None, 0.0)
        assert not await face.do(lock.locked())

    face.tell(story)


def test_others_wait_in_their_order_or_are_told_who_has_it(face: Face) -> None:
    async def story(face: Face) -> None:
        lock = face.client.lock("a", wait=20)
        grant = await face.do(lock.acquire())

        async def second() -> int:
            async with face.inside(lock) as mine:
                return int(mine.token)

        waiting = face.beside(second)
        await face.until(lambda: face.site.queue("a") == 1)

        async def third() -> None:
            assert await face.do(lock.try_lock()) is None
            with pytest.raises(LockTimeout) as refused:
                await face.do(lock.acquire(wait=0))
            assert refused.value.fields["holders"][0]["owner"] == grant.owner

        await face.joined(face.beside(third))
        assert await face.do(lock.release())
        assert await face.joined(waiting) > grant.token

    face.tell(story)


def test_who_has_it_and_wants_it_again_says_so(face: Face) -> None:
    async def story(face: Face) -> None:
        once = face.client.lock("a")
        async with face.inside(once):
            with pytest.raises(AlreadyHeld, match="reentrant"):
                await face.do(once.acquire())
        often = face.client.lock("a", reentrant=True)
        async with face.inside(often) as first, face.inside(often) as second:
            assert first.token == second.token
        assert face.site.holders("a") == []

    face.tell(story)


def test_a_circle_is_an_error(face: Face) -> None:
    async def story(face: Face) -> None:
        a, b = face.client.lock("a"), face.client.lock("b")

        async def other() -> None:
            async with face.inside(b), face.inside(a):
                pass

        async with face.inside(a):
            waiting = face.beside(other)
            await face.until(lambda: face.site.queue("a") == 1)
            with pytest.raises(Deadlock) as refused:
                await face.do(b.acquire())
            assert len(refused.value.fields["cycle"]) == 2
        await face.joined(waiting)

    face.tell(story)


def test_several_are_taken_together(face: Face) -> None:
    async def story(face: Face) -> None:
        both = face.client.lock("a", "b")
        async with face.inside(both) as grant:
            assert grant.tokens.keys() == {"a", "b"}
            assert face.site.holders("a") == face.site.holders("b") == [grant.owner]

            async def other() -> None:
                assert await face.do(face.client.lock("b", "c").try_lock()) is None

            await face.joined(face.beside(other))
            assert face.site.holders("c") == []
        assert face.site.holders("a") == face.site.holders("b") == []

    face.tell(story)


def test_a_loss_is_never_silent(face: Face) -> None:
    async def story(face: Face) -> None:
        told: list[object] = []
        lock = face.client.lock("a", ttl=60, on_lost=told.append)
        grant = await face.do(lock.acquire())
        face.site.advance(61)
        await face.until(grant.lost.is_set)
        await face.until(lambda: told == [grant])
        with pytest.raises(LockLost, match="the cluster ended its session"):
            grant.ensure_held()
        assert grant.remaining() == 0
        assert not await face.do(lock.release())
        with pytest.raises(NotHolder):
            await face.do(lock.release())

    face.tell(story)


def test_a_block_that_lost_its_lock_ends_with_that(face: Face) -> None:
    async def story(face: Face) -> None:
        lock = face.client.lock("a", ttl=60)

        async def lose(then: type[Exception] | None = None) -> None:
            async with face.inside(lock) as grant:
                face.site.advance(61)
                await face.until(grant.lost.is_set)
                if then is not None:
                    raise then

        with pytest.raises(LockLost):
            await lose()
        async with face.inside(lock):
            assert lock.owned()

    face.tell(story)


def test_a_block_of_a_grant_releases_it(face: Face) -> None:
    async def story(face: Face) -> None:
        lock = face.client.lock("a", ttl=10)
        async with face.inside(await face.do(lock.acquire(wait=0))) as grant:
            assert face.site.holders("a") == [grant.owner]
        assert face.site.holders("a") == []
        with pytest.raises(LockLost, match="it was released"):
            async with face.inside(grant):
                pytest.fail("it ran without the lock")

        async def lose() -> None:
            async with face.inside(await face.do(lock.try_lock())) as lost:
                face.site.advance(11)
                await face.until(lost.lost.is_set)

        with pytest.raises(LockLost):
            await lose()
        async with face.inside(lock) as outer, face.inside(outer):
            pass
        assert face.site.holders("a") == []

    face.tell(story)


def test_it_is_renewed_for_as_long_as_it_is_held(face: Face) -> None:
    async def story(face: Face) -> None:
        async with face.inside(face.client.lock("a", ttl=2)) as grant:
            for _ in range(4):
                before = face.site.do(lambda house: house.machine.sessions.get(1).expires)
                face.site.advance(1)
                await face.until(
                    lambda before=before: face.site.do(
                        lambda house: house.machine.sessions.get(1).expires > before
                    )
                )
            grant.ensure_held()

    face.tell(story)


def test_it_is_renewed_at_once_where_that_is_wanted(face: Face) -> None:
    async def story(face: Face) -> None:
        lock = face.client.lock("a", ttl=600)
        grant = await face.do(lock.acquire())
        face.site.do(lambda house: house.node.advance(100_000))
        assert face.site.do(lambda house: house.machine.sessions.page()[0].expires) < 602_000
        assert 590 < await face.do(lock.extend()) < 600
        assert face.site.do(lambda house: house.machine.sessions.page()[0].expires) > 700_000
        face.site.end_sessions()
        with pytest.raises(LockLost):
            await face.do(grant.extend())
        assert not await face.do(grant.release())
        with pytest.raises(NotHolder):
            await face.do(lock.extend())

    face.tell(story)


def test_a_wait_is_called_off_by_somebody_else(face: Face) -> None:
    async def story(face: Face) -> None:
        held, wanted = face.client.lock("a"), face.client.lock("a", "b", wait=None)
        assert not wanted.cancel()
        async with face.inside(held):

            async def other() -> str:
                with pytest.raises(WaitCancelled, match="the wait for a was called off"):
                    await face.do(wanted.acquire())
                async with face.inside(face.client.lock("b")) as grant:  # the client still works
                    return str(grant.name)

            waiting = face.beside(other)
            await face.until(lambda: face.site.queue("a") == 1)
            assert wanted.cancel()
            assert await face.joined(waiting) == "b"
            assert held.owned()
            assert not held.cancel()
        await face.until(lambda: face.site.queue("a") == 0)
        assert face.site.holders("a") == []

    face.tell(story)


def test_a_lock_that_was_taken_by_force_is_noticed_by_who_asks(face: Face) -> None:
    async def story(face: Face) -> None:
        grant = await face.do(face.client.lock("a").acquire())
        face.client_of_operator("DELETE", "/v1/locks/a")
        with pytest.raises(LockLost, match="released by force"):
            await face.do(grant.extend())
        await face.until(grant.lost.is_set)

    face.tell(story)


def test_what_was_asked_is_asked_again_where_the_connection_breaks(face: Face) -> None:
    async def story(face: Face) -> None:
        lock = face.client.lock("a")
        first = await face.do(lock.acquire())

        async def second() -> None:
            async with face.inside(lock):
                pass

        waiting = face.beside(second)
        await face.until(lambda: face.site.queue("a") == 1)
        face.site.hang_up()
        await face.until(lambda: face.site.queue("a") == 1)
        assert await face.do(first.release())
        await face.joined(waiting)
        face.site.until(lambda house: not house.machine.locks.get("a").holders)

    face.tell(story)


def test_an_answer_that_is_lost_leaves_one_grant(face: Face) -> None:
    async def story(face: Face) -> None:
        lock = face.client.lock("a")
        await face.do(face.client.lock("other").acquire())
        face.site.do(lambda house: house.node.faults.append("silent"))
        taking = face.beside(lambda: face.do(lock.acquire()))
        await face.until(lambda: bool(face.site.holders("a")))
        face.site.hang_up()
        grant = await face.joined(taking)
        assert await face.do(grant.release())
        face.site.until(lambda house: not house.machine.locks.get("a").holders)

    face.tell(story)


def test_primitives_that_mean_two_things_are_refused(face: Face) -> None:
    async def story(face: Face) -> None:
        with pytest.raises(TypeError, match="ttl= for the one, wait= for the other"):
            face.client.lock("a", timeout=5)
        with pytest.raises(TypeError, match="no tll="):
            face.client.lock("a", tll=5)
        with pytest.raises(Malformed, match="ttl is 1"):
            face.client.lock("a", ttl=1)
        with pytest.raises(Malformed, match="no name"):
            face.client.lock()
        with pytest.raises(TypeError, match="not int"):
            face.client.lock(5)
        await face.do(face.client.lock("a", blocking_timeout=1).acquire(blocking_timeout=2))

    face.tell(story)
