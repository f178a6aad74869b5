"""Ring members and their key ranges, with both kinds of client."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from raftcoord.client import Range
from raftcoord.client.rings.cache import _NOTHING, Followed
from raftcoord.client.transport.stream import Answer
from raftcoord.client.watches import Watching
from raftcoord.errors import Malformed, UnknownMember
from tests.client.harness import Face, InLoop, Site

KEYS = [f"user:{number}" for number in range(200)]


def members(site: Site) -> set[str]:
    """Return the member ids of ring `r`."""
    return site.do(lambda house: {each.id for each in house.machine.rings.get("r", None).members})


def served(member: Any) -> dict[str, int | None]:
    """Return the token of each key that the member may serve."""
    found = {key: member.range_of(key) for key in KEYS}
    return {key: each.token for key, each in found.items() if each is not None}


def test_a_member_is_there_for_as_long_as_its_block_runs(face: Face) -> None:
    async def story(face: Face) -> None:
        ring = face.client.ring("r")
        async with face.inside(ring.join("m1", weight=2, address="10.0.0.1:80")) as member:
            assert (await face.do(ring.members()))["m1"]["address"] == "10.0.0.1:80"
            await face.until(lambda: len(served(member)) == len(KEYS))
            assert await face.do(ring.get("user:7")) == "m1"
        assert members(face.site) == set()
        assert served(member) == {}
        assert not member.lost.is_set()
        with pytest.raises(TypeError, match="no wait="):
            ring.join("m1", wait=3)
        with pytest.raises(Malformed, match="ttl is 1"):
            ring.join("m1", ttl=1)

    face.tell(story)


def test_a_member_whose_session_ended_comes_back(face: Face) -> None:
    async def story(face: Face) -> None:
        told: list[str] = []
        ring = face.client.ring("r")
        how = {
            "ttl": 60,
            "on_assigned": lambda _: told.append("assigned"),
            "on_revoked": lambda _: told.append("revoked"),
        }
        async with face.inside(ring.join("m1", **how)) as member:
            await face.until(lambda: len(served(member)) == len(KEYS))
            face.site.advance(61)
            await face.until(lambda: told == ["assigned", "revoked", "assigned"])
            assert not member.lost.is_set()
            assert len(served(member)) == len(KEYS)

    face.tell(story)


def test_a_member_whose_name_is_taken_is_told(face: Face) -> None:
    async def story(face: Face) -> None:
        told: list[str] = []
        ring = face.client.ring("r")
        async with face.inside(ring.join("m1", on_lost=lambda: told.append("lost"))) as first:
            async with face.inside(face.client.ring("r").join("m1", ttl=20)):
                await face.until(lambda: told == ["lost"])
            assert served(first) == {}
            assert members(face.site) == set()

    face.tell(story)


def test_who_fails_to_stop_can_leave_all_the_same(face: Face) -> None:
    async def story(face: Face) -> None:
        def fail(ranges: object) -> None:
            raise ZeroDivisionError

        async with face.inside(face.client.ring("r").join("m1", on_revoked=fail)) as member:
            await face.until(lambda: len(served(member)) == len(KEYS))
        assert members(face.site) == set()

    face.tell(story)


def test_nobody_serves_a_key_before_the_former_owner_has_stopped(face: Face) -> None:
    async def story(face: Face) -> None:
        ring = face.client.ring("r")
        await face.do(ring.configure(handoff=True, hash="xxh64"))
        has_stopped, revoked = threading.Event(), list[Range]()
        on_revoked = stopping(face, has_stopped, revoked)
        async with face.inside(ring.join("m1", on_revoked=on_revoked)) as one:
            await face.until(lambda: len(served(one)) == len(KEYS))
            before = served(one)
            async with face.inside(ring.join("m2")) as two:
                await face.until(lambda: bool(revoked))
                moving = before.keys() - served(one).keys()
                assert moving
                assert served(two) == {}, "m1 has not said yet that it stopped"
                has_stopped.set()
                await face.until(lambda: served(two).keys() == moving)
                assert served(one).keys() == before.keys() - moving
                for key, token in served(two).items():
                    assert token is not None
                    assert token > (before[key] or 0)
            await face.until(lambda: len(served(one)) == len(KEYS))

    face.tell(story)


def stopping(
    face: Face, has_stopped: threading.Event, revoked: list[Range]
) -> Callable[[tuple[Range, ...]], Awaitable[None] | None]:
    """Return an `on_revoked` callback that waits for `has_stopped`."""

    async def wait(ranges: tuple[Range, ...]) -> None:
        revoked.extend(ranges)
        await face.until(has_stopped.is_set)

    def block(ranges: tuple[Range, ...]) -> None:
        revoked.extend(ranges)
        has_stopped.wait(60)

    return wait if isinstance(face, InLoop) else block


def test_a_program_sees_its_own_changes_of_a_ring(
    face: Face, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def hears_nothing(followed: Followed, watching: Watching) -> None:
        await watching.close()

    async def story(face: Face) -> None:
        ring = face.client.ring("r")
        assert await face.do(ring.get("a")) is None
        async with face.inside(ring.join("m1")) as first:
            assert await face.do(ring.get("a")) == "m1"
            async with face.inside(ring.join("m2", weight=0.5)) as second:
                assert set((await face.do(ring.get_many(KEYS))).values()) == {"m1", "m2"}
                await face.do(second.update(weight=2.0, zone="z"))
                told = (await face.do(ring.members()))["m2"]
                assert (told["weight"], told["zone"]) == (2.0, "z")
                await face.do(first.update(state="draining"))
                assert set((await face.do(ring.get_many(KEYS))).values()) == {"m2"}
                await face.do(ring.configure(replicas=2, virtual_nodes=7))
                await face.do(first.update(state="active"))
                assert len(await face.do(ring.replicas("a"))) == 2
            assert set(await face.do(ring.members())) == {"m1"}
        assert await face.do(ring.get("a")) is None
        with pytest.raises(UnknownMember, match="it left"):
            await face.do(first.update(weight=1))

    monkeypatch.setattr(Followed, "_follow", hears_nothing)
    face.tell(story)


def test_updates_at_the_same_time_keep_each_others_fields(here: Site) -> None:
    with here.client() as client, client.ring("r").join("m") as member:
        changes: list[dict[str, Any]] = [{"weight": 2.0}, {"zone": "z"}, {"address": "a"}]
        updates = [threading.Thread(target=member.update, kwargs=each) for each in changes]
        for update in updates:
            update.start()
        for update in updates:
            update.join()
        found = client.ring("r").members()["m"]
    assert (found["weight"], found["zone"], found["address"]) == (2.0, "z", "a")


def test_a_late_response_does_not_replace_a_newer_ring() -> None:
    class Slow:
        """Connection that responds to the first request after the second."""

        def __init__(self) -> None:
            self.asked = 0
            self.late = asyncio.Event()

        async def ask(self, method: str, target: str) -> Answer:
            self.asked += 1
            version = self.asked
            if version == 1:
                await self.late.wait()
            return Answer(200, 0, {**_NOTHING, "version": version})

    async def story() -> None:
        caller = Slow()
        followed = Followed(caller, "r")  # type: ignore[arg-type]
        first = asyncio.create_task(followed._fetch())
        while not caller.asked:
            await asyncio.sleep(0)
        second = asyncio.create_task(followed._fetch())
        await asyncio.wait([second], timeout=0.01)
        caller.late.set()
        await asyncio.gather(first, second)
        assert followed.image is not None
        assert followed.image.version == 2

    asyncio.run(story())
