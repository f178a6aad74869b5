"""Mirrors: local copies of the keys with a prefix."""

from __future__ import annotations

import asyncio
import gc
import queue
import threading
import weakref

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.client import Client, KeyChange, Misused
from raftcoord.client.keys import replica as mirrors
from raftcoord.client.keys import store
from raftcoord.commands import KeyBounds
from raftcoord.server.gateway.watches import keys as key_watches
from tests.client.harness import WAIT_TIMEOUT, Driver, InspectedCluster
from tests.client.proxy import FaultyProxy
from tests.client.runtime.helpers import in_child
from tests.client.transport.helpers import backup_of, found_cluster


def test_a_mirror_is_complete_on_entry_and_reports_each_commit(
    driver: Driver, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(store, "PAGE_SIZE", 1)
    calls: list[list[KeyChange]] = []

    def on_change(changes: list[KeyChange]) -> None:
        calls.append(changes)
        raise ValueError("a bug in the callback")

    async def scenario(driver: Driver) -> None:
        keys, call = driver.client.keys, driver.call
        await call(keys.commit({"c/b": 1, "c/c": 2, "other": 3}))
        async with driver.inside(keys.mirror("c/", on_change=on_change)) as config:
            assert (config, len(config), config.is_stale) == ({"c/b": 1, "c/c": 2}, 2, False)
            items = iter(config.items())
            next(items)
            version = await call(keys.commit({"c/a": 0}, delete="c/c"))
            await call(config.wait_for(version))
            assert (list(config), config.version) == (["c/a", "c/b"], version)
            assert list(items) == [("c/c", 2)]
            await call(keys.add("c/a"))
            await driver.until(lambda: caplog.text.count("ValueError: a bug") == 2)
        await call(keys.add("c/a"))
        assert (config["c/a"], config.is_stale) == (1, True)
        assert calls == [
            [KeyChange("c/c", None, version, deleted=True), KeyChange("c/a", 0, version)],
            [KeyChange("c/a", 1, version + 1)],
        ]

    driver.run(scenario)


def test_a_closed_mirror_is_freed_without_the_collector(cluster: InspectedCluster) -> None:
    with cluster.client() as client:
        gc.disable()
        try:
            with client.keys.mirror() as mirror:
                replica = weakref.ref(mirror._replica)
            del mirror
            wait_for(lambda: replica() is None, "the copy to be freed", interval=0.005)
        finally:
            gc.enable()


def test_waiting_for_all_writes_needs_no_confirmation(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_watches, "CONFIRM_INTERVAL", 3_600)

    async def scenario(driver: Driver) -> None:
        keys, call = driver.client.keys, driver.call
        config = await call(keys.mirror("c/"))
        driver.cluster.hang_up()
        with driver.cluster.client() as other:
            other.keys.add("c/a")
            await call(config.wait_for())
            assert config == {"c/a": 1}
            version = other.keys.put("elsewhere", 1)
        await call(config.wait_for())
        with pytest.raises(TimeoutError):
            await call(config.wait_for(version + 1, timeout=0.01))

    driver.run(scenario)


def test_a_reader_never_sees_half_a_commit(cluster: InspectedCluster) -> None:
    names = [str(number) for number in range(100)]
    with cluster.client() as client:
        client.keys.commit(dict.fromkeys(names, 0))

        def write() -> None:
            for _ in range(10):
                client.keys.commit(add=dict.fromkeys(names, 1))

        with client.keys.mirror() as counters:
            writer = threading.Thread(target=write)
            writer.start()
            while (values := set(counters.values())) != {10}:
                assert len(values) == 1
            writer.join()


def test_a_mirror_is_stale_without_a_leader_and_recovers(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_watches, "CONFIRM_INTERVAL", 0.02)
    monkeypatch.setattr(mirrors, "STALE_AFTER", 0.2)

    async def scenario(driver: Driver) -> None:
        keys = driver.client.keys
        await driver.call(keys.put("a", 1))
        async with driver.inside(keys.mirror()) as mirror:
            driver.cluster.stop_leading()
            await driver.until(lambda: mirror.is_stale and mirror.age > 0.2)
            assert mirror == {"a": 1}
            driver.cluster.lead_again()
            await driver.call(keys.put("a", 2))
            await driver.until(lambda: not mirror.is_stale and mirror == {"a": 2})

    driver.run(scenario)


def test_on_change_gets_the_difference_after_a_gap(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY", 1)
    monkeypatch.setattr(mirrors, "STALE_AFTER", 3_600)
    calls: queue.Queue[list[KeyChange]] = queue.Queue()
    with cluster.client() as writer, FaultyProxy(cluster.address) as proxy:
        writer.keys.commit({"same": b"\xff", "changed": 1, "gone": 1})
        with Client(proxy.address) as client, client.keys.mirror(on_change=calls.put) as mirror:
            proxy.plan = lambda method, path: "unsent"
            cluster.hang_up()
            wait_for(lambda: mirror.is_stale, "the mirror notices the lost connection")
            writer.keys.commit({"changed": 2}, delete="gone")
            writer.keys.put("new", 1)
            writer.keys.put("new", 2)
            proxy.work()
            mirror.wait_for(timeout=WAIT_TIMEOUT)
            assert mirror == {"same": b"\xff", "changed": 2, "new": 2}
            changes = {one.key: one.value for one in calls.get(timeout=WAIT_TIMEOUT)}
            assert changes == {"changed": 2, "new": 2, "gone": None}


def test_a_mirror_follows_a_restore(cluster: InspectedCluster) -> None:
    with cluster.client() as client:
        client.keys.put("a", "backup")
        backup = cluster.do(backup_of)
        client.keys.commit({"a": "later", "b": "later"})
        with client.keys.mirror() as mirror:
            cluster.do(lambda server: found_cluster(server, "test-2", backup=backup))
            cluster.hang_up()
            wait_for(lambda: mirror == {"a": "backup"}, "the mirror shows the backup")
            mirror.wait_for(client.keys.put("c", 1))
            assert mirror == {"a": "backup", "c": 1}


@pytest.mark.parametrize("limit", ["MAX_BACKLOG", "MAX_BACKLOG_BYTES"])
def test_a_slow_callback_delays_nothing_and_gets_merged_changes(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(mirrors, limit, 2)
    proceed, seen = threading.Event(), list[int]()
    with cluster.client() as client:

        def on_change(changes: list[KeyChange]) -> None:
            proceed.wait(WAIT_TIMEOUT)
            client.keys.get("the callback may use the client")
            seen.extend(change.value for change in changes)

        with client.keys.mirror(on_change=on_change) as mirror:
            for _ in range(10):
                client.keys.add("a")
            mirror.wait_for()
            assert mirror == {"a": 10}
            proceed.set()
            wait_for(lambda: 10 in seen, "the callback has the last change")
            assert seen == sorted(set(seen))
            assert len(seen) <= 3


def test_coroutine_callbacks_run_one_at_a_time(cluster: InspectedCluster) -> None:
    async def main() -> list[int]:
        proceed, seen = asyncio.Event(), asyncio.Queue[int]()

        async def on_change(changes: list[KeyChange]) -> None:
            if changes[0].value == 1:
                await proceed.wait()
            seen.put_nowait(changes[0].value)

        async with cluster.async_client() as client:
            mirror = client.keys.mirror(on_change=on_change)
            with pytest.raises(Misused):
                mirror.get("a")
            await mirror
            for _ in range(3):
                await client.keys.add("a")
            await mirror.wait_for()
            proceed.set()
            return [await asyncio.wait_for(seen.get(), WAIT_TIMEOUT) for _ in range(3)]

    assert asyncio.run(main()) == [1, 2, 3]


def test_a_mirror_ends_with_its_client(cluster: InspectedCluster) -> None:
    threads: queue.Queue[threading.Thread] = queue.Queue()
    with cluster.client() as client:
        mirror = client.keys.mirror(on_change=lambda _: threads.put(threading.current_thread()))
        client.keys.put("a", 1)
        thread = threads.get(timeout=WAIT_TIMEOUT)
    thread.join(WAIT_TIMEOUT)
    assert (thread.is_alive(), mirror.is_stale, mirror) == (False, True, {"a": 1})
    mirror.close()


def test_a_callback_may_await_a_cancelled_task(
    cluster: InspectedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> list[int]:
        seen = asyncio.Queue[int]()

        async def on_change(changes: list[KeyChange]) -> None:
            seen.put_nowait(changes[0].value)
            (other := asyncio.create_task(asyncio.sleep(60))).cancel()
            await other

        async with cluster.async_client() as client, client.keys.mirror(on_change=on_change):
            for _ in range(2):
                await client.keys.add("a")
            return [await asyncio.wait_for(seen.get(), WAIT_TIMEOUT) for _ in range(2)]

    assert asyncio.run(main()) == [1, 2]
    assert "CancelledError" in caplog.text


def test_a_forked_child_serves_the_inherited_contents_during_an_outage(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def child() -> None:
        monkeypatch.setattr(mirrors, "STALE_AFTER", 0.05)
        assert (mirror.snapshot(), mirror.is_stale) == ({"a": 1}, True)
        assert "stale after a fork" in caplog.text

    with cluster.client() as client:
        client.keys.put("a", 1)
        with client.keys.mirror() as mirror:
            cluster.stop_leading()
            in_child(child)


def test_a_child_forked_during_an_update_sees_the_whole_commit(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_halfway, may_continue = threading.Event(), threading.Event()

    class Pausing(dict):
        def __setitem__(self, key: str, change: KeyChange) -> None:
            super().__setitem__(key, change)
            is_halfway.set()
            may_continue.wait(WAIT_TIMEOUT)

    def child() -> None:
        monkeypatch.setattr(mirrors, "STALE_AFTER", 0.05)
        assert mirror == {"a": 1, "b": 1}

    with cluster.client() as client, cluster.client() as other, client.keys.mirror() as mirror:
        mirror._replica.latest = Pausing()
        other.keys.commit({"a": 1, "b": 1})
        assert is_halfway.wait(WAIT_TIMEOUT)
        cluster.stop_leading()
        try:
            in_child(child)
        finally:
            may_continue.set()


def test_a_mirror_closed_before_a_fork_stays_closed(cluster: InspectedCluster) -> None:
    def child() -> None:
        assert (mirror.snapshot(), mirror.is_stale) == ({}, True)

    with cluster.client() as client:
        with client.keys.mirror() as mirror:
            pass
        client.keys.put("a", 1)
        in_child(child)


def test_a_child_without_an_event_loop_is_warned_about_on_change(
    cluster: InspectedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    def child() -> None:
        assert mirror == {}
        assert "on_change of the mirror of 'c/' is not called" in caplog.text

    client = cluster.async_client()
    with asyncio.Runner() as runner:
        mirror = runner.run(client.keys.mirror("c/", on_change=print).__aenter__())
        in_child(child)
        runner.run(client.close())


def test_a_closed_mirror_cannot_be_entered_again(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        mirror = driver.client.keys.mirror("c/")
        async with driver.inside(mirror):
            pass
        with pytest.raises(Misused, match="closed"):
            async with driver.inside(mirror):
                pass

    driver.run(scenario)
