"""What ends each wait when the other side is alive but silent.

A test without a path is in this module.

| wait for | ended by | test |
|---|---|---|
| a connection | connect timeout, `retry_timeout` | `a_frozen_node_ends_every_call` |
| a response or a first message | heartbeat, HTTP timeout | `a_frozen_node_ends_every_call` |
| a commit | the node's timeout | `a_node_that_commits_nothing_ends_a_write` |
| a node that only answers pings | `request_timeout` | `request_timeout_ends_a_call` |
| admission | an outage, `request_timeout` | transport/test_window.py, `queueing_counts` |
| a grant | `wait` and a grace period | locks/test_fast_path.py |
| a release, a vote, leaving | heartbeat, `retry_timeout` | `a_frozen_node_ends_a_block` |
| a renewal | the `ttl` | `a_frozen_node_ends_a_lease` |
| a change in a watch or mirror | `timeout` | keys/test_watches.py, keys/test_mirror.py |
| a ring's update after a write | a new subscription | test_ring_updates.py |
| a credential function | `retry_timeout` | transport/test_credentials.py |
| a member's callback, in `drain` | `timeout` | members/test_serving.py |
| the same, in `close` or at exit | `STOP_TIMEOUT` | members/test_endings.py, programs/ |
| the same, in `leave` | cancellation only | members/test_endings.py |
| a lock's block, in `close` | `STOP_TIMEOUT` | locks/test_closing.py |
| the client's thread, in `close` | `retry_timeout` | `close_gives_up_on_a_blocked_thread` |
| the same, in a call | a signal, `close` | test_misuse.py, test_faults.py |
| `raftcoord.simple` | `timeout` | ../simple/test_lock.py, `a_silent_node_ends_a_simple_prepare` |
| the thread of `MemoryCluster` | `TIMEOUT`, exit | ../testing/test_memory_cluster.py |
| tooz | the client's timeouts | ../contrib/tooz/test_tooz.py |
"""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from typing import Any
from unittest.mock import Mock

import pytest

from raftcoord.client import AsyncClient, Client, LockLost, LockTimeout, Unavailable, core
from raftcoord.client.transport.stream import Stream
from raftcoord.client.transport.window import WINDOW_SIZE
from raftcoord.errors import Malformed, OutcomeUnknown
from raftcoord.shared.coroutines import complete
from raftcoord.simple.retries import TransactionRetries
from raftcoord.simple.server import Server
from tests.client.harness import WAIT_TIMEOUT, Driver, InspectedCluster
from tests.client.virtual import VirtualWorld, virtual_world

Call = Callable[[AsyncClient], Awaitable[Any]]
WRITES: dict[str, Call] = {
    "put": lambda client: client.keys.put("a", 1),
    "try_lock": lambda client: client.lock("a").try_lock(),
    "two locks": lambda client: client.lock("a", "b").try_lock(),
    "lead": lambda client: client.election("a").lead(wait=0).__aenter__(),
    "transaction": lambda client: client.transaction(["a"]).__aenter__(),
}
CALLS: dict[str, Call] = WRITES | {
    "get": lambda client: client.keys.get("a"),
    "watch": lambda client: client.watch("locks/").ready(),
    "lookup": lambda client: client.ring("a").get("key"),
    # These two first open a session of their own.
    "ephemeral": lambda client: client.keys.put("a", 1, ephemeral=True),
    "join": lambda client: client.ring("a").join("m").__aenter__(),
}
BLOCKS: dict[str, Callable[[AsyncClient], Any]] = {
    "lock": lambda client: client.lock("a", ttl=600),
    "transaction": lambda client: client.transaction(["a"]),
    "member": lambda client: client.ring("a").join("m"),
}


async def connect(client: AsyncClient) -> None:
    """Open the client's connections and its default session."""
    async with client.lock("first"):
        pass


def seconds_until(error: type[Exception], world: VirtualWorld, call: Call) -> float:
    """Return the virtual seconds after which a call raises this error."""
    began = world.loop.time()
    with pytest.raises(error):
        world.run(call)
    return round(world.loop.time() - began, 1)


@pytest.mark.parametrize("connection", ["none", "websocket", "http"])
@pytest.mark.parametrize("name", [*CALLS, "mirror"])
def test_a_frozen_node_ends_every_call(
    name: str, connection: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if connection == "http":
        monkeypatch.setattr(Stream, "open", Mock(side_effect=ConnectionResetError))
    with virtual_world() as world:
        if connection != "none":
            world.run(connect)
        world.loop.pause("n1")
        with pytest.raises((Unavailable, OutcomeUnknown)):
            world.run(CALLS.get(name, lambda client: client.keys.mirror("a").__aenter__()))


@pytest.mark.parametrize("name", BLOCKS)
def test_a_frozen_node_ends_a_block(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def block(client: AsyncClient) -> None:
        async with BLOCKS[name](client):
            world.loop.pause("n1")

    monkeypatch.setattr("raftcoord.client.locks.grants._log", log := Mock())
    is_lock = name == "lock"  # its work is done, so a failed release is only logged
    with virtual_world() as world, nullcontext() if is_lock else pytest.raises(OutcomeUnknown):
        world.run(block)
    assert log.warning.call_count == is_lock


def test_a_frozen_node_ends_a_lease() -> None:
    async def hold(client: AsyncClient) -> None:
        async with client.lock("a", ttl=15):
            world.loop.pause("n1")
            await asyncio.sleep(60)

    with virtual_world() as world:
        assert seconds_until(LockLost, world, hold) <= 15


@pytest.mark.parametrize("name", WRITES)
def test_a_node_that_commits_nothing_ends_a_write(name: str) -> None:
    with virtual_world(retry_timeout=1) as world:
        world.run(connect)
        world.server.node.hold()
        with pytest.raises(OutcomeUnknown):
            world.run(WRITES[name])


@pytest.mark.parametrize("name", CALLS)
def test_request_timeout_ends_a_call(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with virtual_world(request_timeout=0.5) as world:
        world.run(connect)
        with monkeypatch.context() as patch:
            patch.setattr(Stream, "_dispatch", lambda *_: None)
            error = OutcomeUnknown if name in WRITES else Unavailable
            assert seconds_until(error, world, CALLS[name]) == 0.5


@pytest.mark.parametrize("name", CALLS)
def test_connecting_counts(name: str) -> None:
    with virtual_world(request_timeout=0.5) as world:
        world.loop.pause("n1")
        assert seconds_until(Unavailable, world, CALLS[name]) == 0.5


@pytest.mark.parametrize("name", WRITES)
def test_queueing_counts(name: str) -> None:
    async def queue(client: AsyncClient) -> None:
        for _ in range(WINDOW_SIZE):
            await client._binding.connection._windows["ordinary"].acquire(1)
        await WRITES[name](client)

    with virtual_world(request_timeout=0.5) as world:
        assert seconds_until(Unavailable, world, queue) == 0.5


def test_a_rejected_write_is_known_not_to_be_executed() -> None:
    with virtual_world(request_timeout=0.5) as world:
        world.server.node.faults.extend(["overloaded"] * 100)
        assert seconds_until(Unavailable, world, WRITES["put"]) == 0.5


def test_request_timeout_begins_after_the_wait() -> None:
    with virtual_world(request_timeout=0.5) as world:
        world.run(WRITES["try_lock"])
        number = world.run(WRITES["transaction"]).id
        assert world.run(lambda client: client.transaction_state(number, wait=3))["id"] == number
        lock = world.client.lock("a", wait=3)
        assert seconds_until(LockTimeout, world, lambda _: lock.acquire()) == 3
        world.server.node.hold()
        assert seconds_until(OutcomeUnknown, world, lambda _: lock.acquire()) == 3.5


@pytest.mark.parametrize("name", ["try_lock", "two locks"])
def test_a_late_grant_is_released(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with virtual_world(request_timeout=0.5) as world:
        world.run(connect)
        with monkeypatch.context() as patch, pytest.raises(OutcomeUnknown):  # noqa: PT012
            patch.setattr(Stream, "_dispatch", lambda *_: None)
            world.run(WRITES[name])
        assert world.server.machine.locks.get("a").holders
        world.sleep(1)
        assert not world.server.machine.locks.get("a").holders


def test_renewals_and_releases_may_be_slower_than_request_timeout() -> None:
    async def hold(client: AsyncClient) -> None:
        async with client.lock("a"):
            await asyncio.sleep(40)

    with virtual_world(latency=0.2, request_timeout=0.1) as world:
        world.run(hold)
        assert not world.server.machine.locks.get("a").holders


def test_a_rollback_may_be_slower_than_request_timeout() -> None:
    async def roll_back(client: AsyncClient) -> str | None:
        async with client.transaction(["a"]) as transaction:
            world.server.node.hold()
            asyncio.get_running_loop().call_later(2, world.server.node.resume)
            await transaction.rollback()
        return transaction.decision

    with virtual_world(request_timeout=0.5) as world:
        assert world.run(roll_back) == "abort"


def test_connecting_goes_on_after_request_timeout() -> None:
    with virtual_world(latency=0.2, request_timeout=0.5) as world:
        assert seconds_until(Unavailable, world, CALLS["get"]) == 0.5
        world.sleep(2)
        assert world.run(CALLS["get"]) is None


def test_the_client_leaves_a_node_at_which_all_calls_time_out() -> None:
    with virtual_world(nodes=2, request_timeout=0.5) as world:
        world.run(WRITES["put"])
        unused, used = sorted(world.servers, key=lambda server: server.node.proposed)
        used.node.hold()
        for _ in range(7):
            with suppress(OutcomeUnknown):
                world.run(WRITES["put"])
        assert unused.node.proposed


def test_both_clients_take_request_timeout(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        driver.cluster.stop_leading()
        with pytest.raises(Unavailable, match=r"request_timeout \(0.05 s\)"):
            await driver.call(driver.client.keys.get("a"))

    driver.run(scenario, request_timeout=0.05)


@pytest.mark.parametrize("value", [0, -1, "soon"])
def test_an_invalid_request_timeout_is_rejected(value: Any) -> None:
    with pytest.raises(Malformed, match="request_timeout"):
        Client("127.0.0.1:1", request_timeout=value)


def test_close_gives_up_on_a_blocked_thread(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def block() -> bool:
        return has_closed.wait(WAIT_TIMEOUT)

    monkeypatch.setattr(core, "CLOSE_GRACE", 0)
    has_closed = threading.Event()
    with cluster.client(retry_timeout=0.05) as client:
        blocked = client._core.background.submit(block())
    has_closed.set()
    assert blocked.result(WAIT_TIMEOUT)


def test_a_silent_node_ends_a_simple_prepare() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = Server(f"http://127.0.0.1:{listener.getsockname()[1]}", 0.05, "/")
        with pytest.raises(OutcomeUnknown):
            complete(TransactionRetries(server, "a", 0.05).prepare(10))


def test_acquire_without_a_response_ends_exactly_at_its_limit() -> None:
    async def acquire(client: AsyncClient) -> None:
        await client.lock("b", ttl=600, wait=0.3).acquire()

    with virtual_world(retry_timeout=1) as world, pytest.MonkeyPatch.context() as patch:
        world.run(lambda client: client.lock("a", ttl=600).acquire())
        patch.setattr("raftcoord.client.transport.stream.Stream._enqueue", lambda *_: None)
        assert seconds_until(OutcomeUnknown, world, acquire) == pytest.approx(0.3 + 1 + 5, abs=0.01)
