"""Reads, writes and watches of keys."""

from __future__ import annotations

import asyncio
import threading
from collections import OrderedDict
from datetime import UTC, datetime, timedelta
from enum import IntEnum, StrEnum
from typing import Any

import pytest

from raftcoord.client import (
    Client,
    Forbidden,
    GuardFailed,
    KeyChange,
    Malformed,
    NotACounter,
    PreconditionFailed,
    RevisionForgotten,
    UnknownKey,
)
from raftcoord.client.keys import store
from raftcoord.commands import KeyBounds
from tests.client.harness import Driver, InspectedCluster
from tests.client.proxy import FaultyProxy
from tests.client.runtime.helpers import in_child
from tests.client.transport.helpers import begin, worker

Color = StrEnum("Color", ["red"])
Size = IntEnum("Size", ["small"])


async def take(watch: Any, count: int) -> list[KeyChange]:
    """Return the next changes of a watch."""
    is_async = hasattr(watch, "__anext__")
    return [await anext(watch) if is_async else next(watch) for _ in range(count)]


def nested(depth: int) -> Any:
    """Return that many lists inside each other."""
    return [nested(depth - 1)] if depth else 0


def test_keys_are_written_read_and_deleted(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        keys, call, key = driver.client.keys, driver.call, "a/../b?c=%2F &é//"
        assert await call(keys.get(key, "missing")) == "missing"
        first = await call(keys.put(key, None, if_version=0))
        assert await call(keys.get(key, "missing")) is None
        second = await call(keys.put(key, b"\xff", if_version=first))
        assert await call(keys.list(key)) == [(key, b"\xff", second, first, None, None)]
        for stale in (0, first):
            with pytest.raises(PreconditionFailed):
                await call(keys.put(key, 1, if_version=stale))
            with pytest.raises(PreconditionFailed):
                await call(keys.delete(key, if_version=stale))
        assert [await call(keys.delete(key)) for _ in range(2)] == [True, False]
        assert await call(keys.entry(key)) is None

    driver.run(scenario)


def test_a_commit_changes_all_keys_or_none(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        keys, call = driver.client.keys, driver.call
        before = await call(keys.commit({"todo": 7, "text": "x"}))
        with pytest.raises(PreconditionFailed):
            await call(keys.commit({"done": 7}, if_versions={"todo": 0}))
        with pytest.raises(NotACounter):
            await call(keys.commit({"done": 7}, add={"text": 1}))
        assert await call(keys.get("done")) is None
        changes = {"add": {"count": -2}, "delete": "todo", "if_versions": {"todo": before}}
        after = await call(keys.commit({"done": 7}, **changes))
        entries = [entry[:3] for entry in await call(keys.list())]
        assert entries == [("count", -2, after), ("done", 7, after), ("text", "x", before)]

    driver.run(scenario)


def test_lists_and_deletions_span_several_requests(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "PAGE_SIZE", 2)
    monkeypatch.setattr(store, "DELETED_AT_ONCE", 2)
    names = [f"a/&{number}" for number in range(5)]
    with cluster.client() as writer, FaultyProxy(cluster.address) as proxy:
        writer.keys.commit(dict.fromkeys([*names, "b"], 0))

        def write_before_each_page(method: str, path: str) -> None:
            if path == "/v1/keys":
                writer.keys.commit(add=dict.fromkeys(names, 1))

        proxy.plan = write_before_each_page
        with Client(proxy.address) as reader:
            assert [entry[:2] for entry in reader.keys.list("a/")] == [(one, 1) for one in names]
        assert writer.keys.delete_prefix("a/") == 5
        assert [entry.key for entry in writer.keys.list()] == ["b"]


def test_a_stale_holder_cannot_write(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        keys, call = driver.client.keys, driver.call
        grant = await call(driver.client.lock("a", "b").acquire())
        await call(keys.put("k", 1, guards=grant))
        assert await call(keys.update("k", lambda old: old + 1, guards=iter([grant]))) == 2
        driver.request_as_operator("DELETE", "/v1/locks/b")
        for write in (
            lambda: keys.put("k", 0, guards=[grant]),
            lambda: keys.put("k", 0, ephemeral=True, guards=grant),
            lambda: keys.add("k", guards=grant),
            lambda: keys.update("k", lambda old: 0, guards=grant),
            lambda: keys.delete("k", guards=grant),
            lambda: keys.delete_prefix("k", guards=grant),
            lambda: keys.commit({"k": 0}, guards={"lock": "b", "token": grant.tokens["b"]}),
        ):
            with pytest.raises(GuardFailed):
                await call(write())
        assert await call(keys.get("k")) == 2

    driver.run(scenario)


def test_a_deposed_leader_cannot_write(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        keys, call = driver.client.keys, driver.call
        term = await call(driver.client.election("e").lead().acquire())
        assert await call(keys.update("k", lambda old: 1, default=0, guards=term)) == 1
        with pytest.raises(GuardFailed):  # a lock of the same name is another resource
            await call(keys.put("k", 2, guards={"lock": "e", "token": term.token}))
        driver.request_as_operator("DELETE", "/v1/elections/e")
        with pytest.raises(GuardFailed) as caught:
            await call(keys.put("k", 2, guards=[term]))
        assert caught.value.fields["guard"] == {"election": "e", "token": term.token}
        assert await call(keys.get("k")) == 1

    driver.run(scenario)


def test_the_guard_of_an_election_is_validated_and_needs_permission(
    cluster: InspectedCluster,
) -> None:
    with cluster.client(credential=worker(cluster, begin(cluster))) as client:
        with client.election("a/e").lead() as term:
            assert client.keys.add("a/k", guards=term) == 1
        with pytest.raises(Forbidden):
            client.keys.add("a/k", guards={"election": "b/e", "token": 1})
        for fields in ({}, {"token": 1, "lock": "a/e"}, {"token": 1, "election": ""}):
            with pytest.raises(Malformed):
                client.keys.add("a/k", guards={"election": "a/e", **fields})


def test_a_write_whose_response_is_lost_is_executed_once(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        keys, cluster = driver.client.keys, driver.cluster

        async def resent(write: Any) -> Any:
            before = cluster.do(lambda server: server.machine.key_store.version)
            cluster.lose_answers()
            writing = driver.spawn(lambda: driver.call(write()))
            await driver.until(lambda: cluster.do(lambda it: it.machine.key_store.version) > before)
            cluster.hang_up()
            return await driver.join(writing)

        version = await resent(lambda: keys.put("a", 1, if_version=0))
        assert await resent(lambda: keys.add("a", 10)) == 11
        assert await resent(lambda: keys.update("a", lambda old: old * 2)) == 22
        assert (await driver.call(keys.entry("a")))[1:3] == (22, version + 2)
        assert await resent(lambda: keys.delete("a")) is True

    driver.run(scenario)


def test_update_runs_in_the_caller_and_again_after_a_conflict(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        keys, threads = driver.client.keys, []

        def append(old: list[str]) -> list[str]:
            threads.append(threading.current_thread())
            if len(threads) == 1:
                rival.keys.put("a", ["rival"])
            elif len(threads) == 2:
                rival.keys.delete("a")
            old.append("mine")
            return old

        with pytest.raises(UnknownKey):
            await driver.call(keys.update("a", append))
        with driver.cluster.client() as rival:
            assert await driver.call(keys.update("a", append, default=[])) == ["mine"]
        assert threads == [threading.current_thread()] * 3

    driver.run(scenario)


def test_update_gives_up_if_it_never_wins(cluster: InspectedCluster) -> None:
    with cluster.client() as rival, cluster.client(retry_timeout=1) as client:
        with pytest.raises(PreconditionFailed):
            client.keys.update("a", lambda old: -rival.keys.add("a"), default=0)
        assert rival.keys.get("a") > 1


def test_update_keeps_the_lifetime(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        keys, call = driver.client.keys, driver.call
        with driver.cluster.client() as owner:
            owner.keys.put("ephemeral", 1, ephemeral=True, ttl=600)
            await call(keys.put("put", 1, ttl=timedelta(seconds=30)))
            await call(keys.add("added", ttl=30))
            driver.cluster.advance(29)
            for key in ("ephemeral", "put", "added"):
                assert await call(keys.update(key, lambda old: old + 1)) == 2
            driver.cluster.advance(1)
            assert [entry.key for entry in await call(keys.list())] == ["ephemeral"]
        assert await call(keys.list()) == []

    driver.run(scenario)


def test_only_the_asyncio_client_takes_coroutine_functions(cluster: InspectedCluster) -> None:
    async def double(old: int) -> int:
        return 2 * old

    async def main() -> int:
        async with cluster.async_client() as client:
            return await client.keys.update("a", double, default=2)

    assert asyncio.run(main()) == 4
    with cluster.client() as client, pytest.raises(TypeError, match="coroutine"):
        client.keys.update("a", double)


def test_values_come_back_in_the_types_of_json(cluster: InspectedCluster) -> None:
    with cluster.client() as client:
        for value, stored in [
            ((1, (2.5, True)), [1, [2.5, True]]),
            (OrderedDict({Color.red: Size.small}), {"red": 1}),
            (bytearray(b"1"), b"1"),
            (b"", b""),
            ([2**64 - 1, -(2**63)], [2**64 - 1, -(2**63)]),
            (nested(16), nested(16)),
            (bytes(KeyBounds.VALUE_BYTES), bytes(KeyBounds.VALUE_BYTES)),
        ]:
            client.keys.put("a", value)
            assert repr(client.keys.get("a")) == repr(stored)


def test_invalid_arguments_are_rejected_with_their_cause(cluster: InspectedCluster) -> None:
    cycle: list[Any] = []
    cycle.append(cycle)
    with cluster.client() as client:
        keys = client.keys
        for value, cause in [
            ({"a": [datetime.now(UTC)]}, r"\['a'\]\[0\].*datetime"),
            ({1, 2}, "set"),
            ({7: "a"}, "key 7"),
            (float("nan"), "nan"),
            ([b"a"], "bytes"),
            (2**64, "64 bits"),
            ("\ud800", "UTF-8"),
            (nested(17), "nested"),
            (cycle, "itself"),
            ("a" * (2 << 20), str(KeyBounds.VALUE_BYTES)),
        ]:
            with pytest.raises(Malformed, match=cause):
                keys.put("a", value)
        for call, cause in [
            (lambda: keys.get(""), "empty"),
            (lambda: keys.get(".."), "reserved"),
            (lambda: keys.get(b"a"), "decode"),
            (lambda: keys.delete("a\n"), "control"),
            (lambda: keys.list("a\n"), "control"),
            (lambda: keys.add("é" * 513), "1026 bytes"),
            (lambda: keys.add("a", 0.5), "amount"),
            (lambda: keys.put("a", 1, ttl=0), "ttl"),
            (lambda: keys.put("a", 1, if_version=True), "if_version"),
            (lambda: keys.put("a", 1, on_lost=print), "ephemeral"),
            (lambda: keys.put("a", 1, guards=client.lock("a")), "grant"),
            (lambda: keys.update("a", {"b": 1}), "function"),
            (lambda: keys.commit([("a", 1)]), "dict"),
            (keys.commit, "nothing"),
            (lambda: keys.watch(since=-1), "since"),
        ]:
            with pytest.raises(Malformed, match=cause):
                call()
        assert keys.list() == []


def test_a_watch_resumes_without_losing_a_change(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        keys, call = driver.client.keys, driver.call
        watch = await call(keys.watch("a/").ready())
        first = await call(keys.commit({"a/1": 1, "a/2": b"\xff", "b": 0}))
        driver.cluster.hang_up()
        await call(keys.delete("a/1"))
        deletion = KeyChange("a/1", None, first + 1, deleted=True)
        puts = [KeyChange("a/1", 1, first), KeyChange("a/2", b"\xff", first)]
        assert await take(watch, 3) == [*puts, deletion]
        await call(watch.close())
        later = keys.watch("a/", since=first)
        assert await take(later, 1) == [deletion]
        await call(later.close())

    driver.run(scenario)


def test_a_watch_reports_a_gap_and_goes_on(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY", 1)
    with cluster.client() as writer, FaultyProxy(cluster.address) as proxy:
        with Client(proxy.address) as reader:  # server-sent events, with bytes in base64
            watch = reader.keys.watch().ready()
            proxy.plan = lambda method, path: "unsent"
            cluster.hang_up()
            for _ in range(3):
                writer.keys.add("a")
            proxy.work()
            with pytest.raises(RevisionForgotten):
                next(watch)
            version = writer.keys.put("b", b"\xff")
            assert next(watch) == KeyChange("b", b"\xff", version)


def test_a_forked_child_uses_keys_with_its_own_session(cluster: InspectedCluster) -> None:
    with cluster.client() as client:
        keys = client.keys
        keys.put("parent", 1, ephemeral=True)

        def child() -> None:
            keys.put("child", 1, ephemeral=True)
            assert len({entry.session for entry in keys.list()}) == 2
            client.close()

        in_child(child)
        assert [entry.key for entry in keys.list()] == ["parent"]
