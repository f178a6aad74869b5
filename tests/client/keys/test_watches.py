"""Watches of keys: commits, timeouts, the version to start from, and the buffer."""

from __future__ import annotations

import pickle
from datetime import timedelta
from typing import Any

import pytest

from raftcoord.client import KeyEntry, Malformed, watches
from raftcoord.client.keys import store
from raftcoord.client.runtime.background import Job
from tests.client.harness import WAIT_TIMEOUT, Driver, InspectedCluster


async def read(iterator: Any) -> Any:
    return await anext(iterator, None) if hasattr(iterator, "__anext__") else next(iterator, None)


def test_a_consumer_of_whole_commits_resumes_without_a_loss(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        keys, call = driver.client.keys, driver.call
        since = await call(keys.put("before", 0))
        for names in ("abc", "de", "f"):
            await call(keys.commit(dict.fromkeys(names, 1)))
        async with driver.inside(keys.watch(since=since)) as watch:
            commit = await read(watch.commits())
            assert [change.key for change in commit] == [*"abc"]
        async with driver.inside(keys.watch(since=commit[0].version)) as watch:
            assert (await read(watch)).key == "d"
            commits = watch.commits()
            assert [[one.key for one in await read(commits)] for _ in "12"] == [["e"], ["f"]]
        assert await read(commits) is None

    driver.run(scenario)


@pytest.mark.parametrize("kind", ["keys", "commits", "paths", "election"])
def test_a_read_times_out_and_the_watch_goes_on(driver: Driver, kind: str) -> None:
    async def scenario(driver: Driver) -> None:
        client = driver.client
        source = {"paths": client, "election": client.election("e")}.get(kind, client.keys)
        with pytest.raises(Malformed, match="timeout"):
            source.watch(timeout=-1)
        async with driver.inside(source.watch(timeout=timedelta(milliseconds=10))) as watch:
            changes = watch.commits() if kind == "commits" else watch
            with pytest.raises(TimeoutError, match=r"0\.01 s"):
                await read(changes)
            async with driver.inside(client.election("e").lead()):
                await driver.call(client.keys.put("a", 1))
            while True:
                try:
                    assert await read(changes)
                    return
                except TimeoutError:
                    continue

    driver.run(scenario)


def test_a_block_misses_no_change_and_frees_its_watch(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.keys.watch()) as watch:
            await driver.call(driver.client.keys.put("a", 1))
            assert (await read(watch)).key == "a"
        await driver.until(lambda: not driver.cluster.do(lambda node: len(node.gateway.watches)))
        async with driver.inside(driver.client.keys.watch()):
            await driver.call(driver.client.close())

    driver.run(scenario)


def test_a_watch_continues_from_the_version_of_a_list(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "PAGE_SIZE", 1)

    async def scenario(driver: Driver) -> None:
        keys, call = driver.client.keys, driver.call
        empty = await call(keys.list("a/"))
        first = await call(keys.commit({"a/1": 1, "a/2": 2, "a/3": 3}))
        last = await call(keys.commit(delete="a/3"))
        listed = await call(keys.list("a/"))
        assert listed == [KeyEntry("a/1", 1, first, first), KeyEntry("a/2", 2, first, first)]
        assert (empty, listed.version, pickle.loads(pickle.dumps(listed)).version) == (
            [],
            last,
            last,
        )
        await call(keys.put("a/4", 4))
        for entries, key in ((empty, "a/1"), (listed, "a/4")):
            async with driver.inside(keys.watch("a/", since=entries.version)) as watch:
                assert (await read(watch)).key == key

    driver.run(scenario)


def test_an_unread_watch_pauses_at_its_limit_in_bytes_and_loses_nothing(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "MAX_BUFFERED_BYTES", 2_500)

    async def scenario(driver: Driver) -> None:
        keys = driver.client.keys
        async with driver.inside(keys.watch()) as watch:
            for number in range(3):
                await driver.call(keys.put(str(number), bytes(1_000)))
            await driver.until(
                lambda: not driver.cluster.do(lambda node: len(node.gateway.watches))
            )
            await driver.call(keys.put("3", bytes(1_000)))
            assert [(await read(watch)).key for _ in range(4)] == [*"0123"]

    driver.run(scenario)


@pytest.mark.parametrize("by_commit", [False, True])
def test_an_interrupted_read_loses_no_change(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch, by_commit: bool
) -> None:
    result = Job.result

    def interrupted(job: Job[Any]) -> None:
        result(job)
        raise KeyboardInterrupt

    with cluster.client() as client, client.keys.watch(timeout=WAIT_TIMEOUT) as watch:
        client.keys.commit({"a": 1, "b": 2})
        with monkeypatch.context() as patch:
            patch.setattr(Job, "result", interrupted)
            with pytest.raises(KeyboardInterrupt):
                next(watch.commits() if by_commit else watch)
        assert [change.key for change in next(watch.commits())] == ["a", "b"]
