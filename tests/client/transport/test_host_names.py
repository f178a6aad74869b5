"""Host names: a name server that moves a name, hangs or fails, and a process without threads."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Coroutine, Iterator
from functools import wraps
from typing import Any

import aiohttp
import pytest

from cluster.harness.waiting import wait_for
from raftcoord.client import Client, Misused
from raftcoord.client.runtime import threads
from raftcoord.client.runtime.background import Background
from raftcoord.client.runtime.connector import RotatingResolver
from raftcoord.client.runtime.environment import REAL
from tests.client.harness import InspectedCluster
from tests.project.runner import ROOT

ANSWER_TIMEOUT = "raftcoord.client.runtime.connector.ANSWER_TIMEOUT"


class NameServer:
    """Replacement for `getaddrinfo`. Names in `hanging` wait for `recovered`."""

    def __init__(self) -> None:
        self.addresses = ["127.0.0.1"]
        self.error: Exception | None = None
        self.hanging: set[str] = set()
        self.recovered = threading.Event()
        self.asked: list[str] = []

    def __call__(self, host: str, port: int, *_: Any, **__: Any) -> list[Any]:
        self.asked.append(host)
        if host in self.hanging:
            self.recovered.wait()
        if self.error is not None:
            raise self.error
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, port)) for ip in self.addresses]


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Iterator[NameServer]:
    server = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server)
    yield server
    server.recovered.set()


def refuse_threads(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    start = threading.Thread.start

    def refuse(thread: threading.Thread) -> None:
        if thread.name == name:
            raise RuntimeError("can't create new thread at interpreter shutdown")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", refuse)


def in_event_loop(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    return wraps(test)(lambda **fixtures: asyncio.run(test(**fixtures)))


def by_name(cluster: InspectedCluster) -> str:
    return cluster.address.replace("127.0.0.1", "localhost")


async def addresses(lookups: RotatingResolver, host: str = "a.test") -> list[str]:
    return [address["host"] for address in await lookups.resolve(host, 1)]


AFTER_MAIN_THREAD = """
import asyncio, atexit, socket, sys, threading
from raftcoord import AsyncClient, Client

socket.getaddrinfo = lambda _, port, **how: [(socket.AF_INET, 1, 6, "", ("127.0.0.1", port))]

async def with_asyncio():
    async with AsyncClient(sys.argv[1]) as client, client.lock("a"):
        print("async")

def work():
    with Client(sys.argv[1]) as client, client.lock("a"):
        print("blocking")
    asyncio.run(with_asyncio())

atexit.register(work)
threading.Thread(target=lambda: (threading.main_thread().join(), work())).start()
"""


@pytest.mark.skipif((3, 12) <= sys.version_info < (3, 12, 3), reason="no thread can start")
def test_clients_connect_after_main_thread_has_ended(cluster: InspectedCluster) -> None:
    command = [sys.executable, "-c", AFTER_MAIN_THREAD, by_name(cluster)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["blocking", "async"] * 2, done.stderr


@in_event_loop
async def test_new_connection_follows_moved_name(
    names: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ANSWER_TIMEOUT, None)
    async with REAL.new_connector() as connector:
        for address in ("127.0.0.1", "127.0.0.2"):
            names.addresses = [address]
            assert [one["host"] for one in await connector._resolve_host("a.test", 1)] == [address]


@in_event_loop
async def test_addresses_of_a_name_take_turns(names: NameServer) -> None:
    names.addresses, lookups = ["127.0.0.1", "127.0.0.2"], RotatingResolver()
    assert [(await addresses(lookups))[0] for _ in range(4)] == names.addresses * 2


@in_event_loop
async def test_turns_depend_on_neither_other_ports_nor_the_order_of_answers(
    names: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ANSWER_TIMEOUT, None)
    names.addresses, lookups = ["127.0.0.1", "127.0.0.2"], RotatingResolver()
    for first in names.addresses * 2:
        for port in (1, 2):
            found = (await lookups.resolve("a.test", port))[0]
            assert (found["host"], found["port"]) == (first, port)
        names.addresses.reverse()


@in_event_loop
async def test_last_answer_stands_in_until_late_answer_arrives(
    names: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ANSWER_TIMEOUT, 0)
    lookups = RotatingResolver()
    await addresses(lookups)
    names.hanging, names.addresses = {"a.test"}, ["127.0.0.2"]
    for _ in range(3):
        assert await addresses(lookups) == ["127.0.0.1"]
    assert await addresses(lookups, "b.test") == ["127.0.0.2"]
    assert names.asked.count("a.test") <= 2, "callers share a hanging lookup"
    names.recovered.set()
    async with asyncio.timeout(60):
        while await addresses(lookups) != ["127.0.0.2"]:
            pass


@in_event_loop
async def test_withdrawn_name_loses_its_address(
    names: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ANSWER_TIMEOUT, None)
    lookups = RotatingResolver()
    await addresses(lookups)
    names.error = socket.gaierror(socket.EAI_NONAME, "no such name")
    with pytest.raises(OSError, match="no such name"):
        await addresses(lookups)


@in_event_loop
async def test_late_withdrawal_counts(names: NameServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ANSWER_TIMEOUT, 0)
    lookups = RotatingResolver()
    await addresses(lookups)
    names.hanging, names.error = {"a.test"}, socket.gaierror(socket.EAI_NONAME, "no such name")
    assert await addresses(lookups) == ["127.0.0.1"]
    names.recovered.set()
    while lookups._resolver.is_pending("a.test"):
        await asyncio.sleep(0.001)
    names.recovered.clear()
    asyncio.get_running_loop().call_later(0.05, names.recovered.set)
    with pytest.raises(OSError, match="no such name"):
        await addresses(lookups)


@in_event_loop
async def test_cancelled_caller_leaves_lookup_to_others(names: NameServer) -> None:
    names.hanging, lookups = {"a.test"}, RotatingResolver()
    first, second = (asyncio.create_task(addresses(lookups)) for _ in range(2))
    await asyncio.sleep(0)
    first.cancel()
    names.recovered.set()
    assert await second == ["127.0.0.1"]


@pytest.mark.parametrize("error", [socket.gaierror(-3, "no answer"), UnicodeError("no answer")])
@in_event_loop
async def test_failed_lookup_matters_only_without_earlier_answer(
    names: NameServer, error: Exception, caplog: pytest.LogCaptureFixture
) -> None:
    lookups = RotatingResolver()
    await addresses(lookups)
    names.error = error
    assert await addresses(lookups) == ["127.0.0.1"]
    with pytest.raises(OSError, match="no answer"):
        await addresses(lookups, "b.test")
    assert "name server" not in caplog.text, "only nodes log it"


def test_hanging_lookups_delay_no_renewal(cluster: InspectedCluster, names: NameServer) -> None:
    with Client(by_name(cluster)) as client, client.lock("a", ttl=600) as grant:
        connector = client._core.connection.nodes._dialer._http.connector
        names.hanging = {f"{number}.test" for number in range(40)}  # more than an executor runs
        for host in names.hanging:
            client._core.background.submit(connector._resolve_host(host, 1))
        wait_for(lambda: names.hanging <= set(names.asked), "all lookups hang")
        assert grant.extend() > 0


@in_event_loop
async def test_lookup_without_thread(names: NameServer, monkeypatch: pytest.MonkeyPatch) -> None:
    lookups = RotatingResolver()
    await addresses(lookups)
    refuse_threads(monkeypatch, "raftcoord-resolver")
    assert await addresses(lookups) == ["127.0.0.1"]
    async with aiohttp.ClientSession(connector=REAL.new_connector()) as http:
        with pytest.raises(aiohttp.ClientConnectorError, match="cannot start the thread"):
            await http.get("http://b.test:1")


def test_address_with_zone_needs_no_executor() -> None:
    async def parse() -> Any:
        loop = asyncio.get_running_loop()
        await loop.shutdown_default_executor()
        return await loop.getaddrinfo("fe80::1%1", 1, type=socket.SOCK_STREAM)

    background = Background()
    assert background.run(parse())[0][4][3] == 1
    background.stop()


@pytest.mark.parametrize("name", ["raftcoord-client", "raftcoord-mirror"])
def test_call_without_thread_raises_misused(
    cluster: InspectedCluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with cluster.client() as client:
        with monkeypatch.context() as patch:
            refuse_threads(patch, name)
            with pytest.raises(Misused, match="let the main thread wait") as refused:
                client.keys.mirror("a", on_change=print)
        assert refused.value.fields["reason"] == "no-thread"
        assert client.keys.get("a") is None


def test_on_lost_without_thread_is_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    refuse_threads(monkeypatch, "raftcoord-lost")
    threads.report_loss(print)
    assert "on_lost was not called" in caplog.text
