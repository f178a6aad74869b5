"""The time limits of a mirror's opening apply to each step, not to the whole download."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from raftcoord.client import AsyncClient, Unavailable
from raftcoord.client.keys import replica, store
from raftcoord.client.keys.events import KeyEvents
from raftcoord.client.transport.stream import Stream
from raftcoord.errors import RevisionForgotten
from tests.client.simulated import Scene
from tests.client.virtual import virtual_world

KEYS = {f"a/{number}": number for number in range(20)}
LIMIT = 0.5


async def read(client: AsyncClient) -> dict[str, Any]:
    async with client.keys.mirror("a/") as mirror:
        return mirror.snapshot()


def test_download_may_outlast_request_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store, "PAGE_SIZE", 1)
    with virtual_world(latency=0.025, request_timeout=LIMIT) as world:
        world.run(lambda client: client.keys.commit(KEYS))
        began = world.loop.time()
        assert world.run(read) == KEYS
        assert world.loop.time() - began > LIMIT


def outdate_lists(monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    """Let this many lists take 15 s, as during an outage, and then miss their version."""
    original = store.read_pages

    async def read_pages(*arguments: Any) -> Any:
        nonlocal count
        if (count := count - 1) < 0:
            return await original(*arguments)
        await asyncio.sleep(15)
        raise RevisionForgotten("this version is no longer kept")

    monkeypatch.setattr(replica, "read_pages", read_pages)
    monkeypatch.setattr(store, "read_pages", read_pages)


async def read_list(client: AsyncClient) -> dict[str, Any]:
    return {entry.key: entry.value for entry in await client.keys.list("a/")}


@pytest.mark.parametrize("reader", [read, read_list])
def test_read_that_an_outage_has_outdated_starts_again(reader, monkeypatch) -> None:
    outdate_lists(monkeypatch, 1)
    with virtual_world() as world:
        world.run(lambda client: client.keys.commit(KEYS))
        assert world.run(reader) == KEYS


@pytest.mark.parametrize("reader", [read, read_list])
def test_outdated_read_gives_up_after_retry_timeout(reader, monkeypatch) -> None:
    outdate_lists(monkeypatch, 2)
    with virtual_world() as world, pytest.raises(RevisionForgotten):
        world.run(reader)


@pytest.mark.parametrize("step", ["connection", "watch", "page", "confirmation"])
def test_silence_ends_opening_within_limit(step: str, monkeypatch: pytest.MonkeyPatch) -> None:
    parse = KeyEvents._parse

    def go_silent(*_: object) -> None:
        monkeypatch.setattr(Stream, "_dispatch", lambda *_: None)

    def only_start(source: KeyEvents, kind: str, data: Any) -> Any:
        return parse(source, kind, data) if kind == "start" else []

    with virtual_world(request_timeout=LIMIT) as world:
        if step == "connection":
            world.loop.pause("n1")
        else:
            world.run(lambda client: client.keys.commit(KEYS))
        if step == "watch":
            go_silent()
        elif step == "page":
            monkeypatch.setattr(store, "PAGE_SIZE", 1)
            monkeypatch.setattr(replica, "change_of", go_silent)
        elif step == "confirmation":
            monkeypatch.setattr(KeyEvents, "_parse", only_start)
        began = world.loop.time()
        with pytest.raises(Unavailable, match="request_timeout"):
            world.run(read)
        assert round(world.loop.time() - began, 1) == LIMIT
        monkeypatch.undo()


def test_opening_without_leader_fails_within_limit(scene: Scene) -> None:
    for member in scene.world.members:
        scene.cut_off(member)
    scene.run(5.0)
    opening = scene.start("reader", read, request_timeout=0.45)  # this runs for 0.5 s
    assert isinstance(opening.exception(), Unavailable)
