"""Misuse of a client raises a clear error and never hangs."""

from __future__ import annotations

import asyncio
import copy
import pickle
import re
import signal
import socket
import threading

import pytest

from raftcoord.client import AsyncClient, Client, Lock, Misused, Unavailable
from raftcoord.errors import Malformed, WaitCancelled
from tests.client.harness import WAIT_TIMEOUT, Driver, InspectedCluster


@pytest.mark.parametrize(
    ("addresses", "urls"),
    [
        ("a", ["http://a:8080"]),
        ("a:1,b:2, c", ["http://a:1", "http://b:2", "http://c:8080"]),
        ("https://a:1,b:2", ["https://a:1", "https://b:2"]),
        ("raftcoord://a:1,b:2,a:1", ["http://a:1", "http://b:2"]),
        (["http://[::1]:1", "a"], ["http://[::1]:1", "http://a:8080"]),
    ],
)
def test_addresses(addresses: str | list[str], urls: list[str]) -> None:
    with Client(addresses) as client:
        assert re.findall(r"\w+://[^,>]+", repr(client)) == urls


@pytest.mark.parametrize(
    "addresses", ["", [], "a:x", "ftp://a", "http://a/v1", "a:0", "u@a", "a,,b"]
)
def test_invalid_addresses_are_rejected(addresses: str | list[str]) -> None:
    with pytest.raises(Malformed) as refused:
        Client(addresses)
    assert refused.value.fields["field"] == "addresses"


def test_an_unreachable_node_raises_unavailable() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        port = unused.getsockname()[1]
        with Client(f"127.0.0.1:{port}", retry_timeout=1.0) as client:
            with pytest.raises(Unavailable, match="no node of http://") as refused:
                client.lock("a").acquire()
            assert refused.value.fields["addresses"] == [f"http://127.0.0.1:{port}"]
            assert "Connect call failed" in str(refused.value)
            assert "ssl" not in str(refused.value), "TLS was not requested"


def test_a_foreign_server_is_detected() -> None:
    response = b"HTTP/1.1 404 Not Found\r\nContent-Type: text/html\r\nContent-Length: 2\r\n\r\nno"
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=_respond, args=(listener, response), daemon=True)
        thread.start()
        with Client(f"127.0.0.1:{listener.getsockname()[1]}", retry_timeout=2) as client:
            with pytest.raises(Misused, match="is not a raftcoord node") as refused:
                client.lock("a").acquire()
            assert refused.value.fields["reason"] == "foreign"


def test_tls_on_one_side_only(cluster: InspectedCluster) -> None:
    with Client(f"https://{cluster.address}", retry_timeout=2) as client:
        with pytest.raises(Misused, match=r"does not use TLS: .*http://") as refused:
            client.lock("a").acquire()
        assert refused.value.fields["reason"] == "tls"
    with socket.create_server(("127.0.0.1", 0)) as listener:
        # A TLS server also closes the connection when it gets a plain request.
        threading.Thread(target=_respond, args=(listener, b""), daemon=True).start()
        with Client(f"127.0.0.1:{listener.getsockname()[1]}", retry_timeout=1.0) as client:
            with pytest.raises(Unavailable, match="the node may require https://"):
                client.lock("a").acquire()


def _respond(listener: socket.socket, response: bytes) -> None:
    while True:
        try:
            connection, _ = listener.accept()
        except OSError:
            return
        with connection:
            connection.recv(65_536)
            connection.sendall(response)


def test_after_close(cluster: InspectedCluster) -> None:
    client = Client(cluster.address)
    with client.lock("a"):
        pass
    client.close()
    client.close()
    with pytest.raises(Misused, match="the client is closed"):
        client.lock("a").acquire()


def test_in_another_event_loop(cluster: InspectedCluster) -> None:
    client = AsyncClient(cluster.address)

    async def use() -> None:
        async with client.lock("a"):
            pass
        await client._binding.connection.close()

    asyncio.run(use())
    with pytest.raises(Misused, match="another event loop"):
        asyncio.run(use())
    client._binding.core.close()


def test_a_blocking_wait_for_a_task_of_the_same_event_loop(cluster: InspectedCluster) -> None:
    """The task cannot release the lock while the loop is blocked."""

    async def hold(lock: Lock, entered: asyncio.Event, leave: asyncio.Event) -> None:
        with lock:
            entered.set()
            await leave.wait()

    async def scenario(client: Client) -> None:
        entered, leave = asyncio.Event(), asyncio.Event()
        holding = asyncio.create_task(hold(client.lock("a"), entered, leave))
        await entered.wait()
        with pytest.raises(Misused, match="use AsyncClient in coroutines") as refused:
            client.lock("a").acquire()
        assert refused.value.fields["reason"] == "blocked-loop"
        leave.set()
        await holding
        with client.lock("a"):
            pass

    with Client(cluster.address) as client:
        asyncio.run(scenario(client))


def test_a_blocking_wait_in_an_event_loop_for_another_thread(cluster: InspectedCluster) -> None:
    """Notebook cells run in an event loop, and such a wait must be allowed."""

    async def scenario(client: Client) -> None:
        client.lock("a", wait=WAIT_TIMEOUT).acquire().release()

    with Client(cluster.address) as client, Client(cluster.address) as other:
        grant = other.lock("a").acquire()
        waiting = threading.Thread(target=asyncio.run, args=(scenario(client),))
        waiting.start()
        cluster.until(lambda server: server.machine.locks.get("a").queue == 1)
        grant.release()
        waiting.join()
        assert cluster.holders("a") == []


def test_an_endless_wait_in_an_event_loop_outlasts_a_cluster_that_is_away() -> None:
    with socket.socket() as reserved:  # bound but not listening, so it refuses connections
        reserved.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{reserved.getsockname()[1]}"
        with Client(address, retry_timeout=0.1) as client:
            lock = client.lock("a", wait=None)

            async def scenario() -> None:
                with pytest.raises(WaitCancelled):
                    lock.acquire()

            cancelling = threading.Timer(1, lock.cancel)
            cancelling.start()
            asyncio.run(scenario())
            cancelling.join()


def test_an_exception_of_a_signal_handler_ends_the_wait(cluster: InspectedCluster) -> None:
    """Time limits, such as Celery's, work this way."""

    def late(number: int, frame: object) -> None:
        raise TimeoutError("the program's own limit")

    with Client(cluster.address) as client, Client(cluster.address) as other:
        before = signal.signal(signal.SIGALRM, late)
        try:
            with other.lock("a"):
                signal.setitimer(signal.ITIMER_REAL, 0.3)
                with pytest.raises(TimeoutError, match="own limit"):
                    client.lock("a", wait=None).acquire()
                cluster.until(lambda server: server.machine.locks.get("a").queue == 0)
        finally:
            signal.signal(signal.SIGALRM, before)


def test_an_unused_client_sends_no_commands(cluster: InspectedCluster) -> None:
    Client(cluster.address).close()
    assert cluster.do(lambda server: server.node.proposed) == 0


def test_a_lock_acquired_by_a_finished_task_can_be_released(cluster: InspectedCluster) -> None:
    """Up to Python 3.11, `asyncio.wait_for` runs the acquire in such a task."""

    async def scenario() -> None:
        async with AsyncClient(cluster.address) as client:
            lock = client.lock("a")
            await asyncio.create_task(lock.acquire())
            assert lock.owned()
            assert await lock.release()
            assert cluster.holders("a") == []

    asyncio.run(scenario())


def test_repr_shows_names(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        client = driver.client
        shown = [client.lock("a", "b"), client.ring("r"), client.election("e"), client]
        names = ["a, b>", "r>", "e>", f"http://{driver.cluster.address}>"]
        assert [repr(each).split(" ", 1)[1] for each in shown] == names

    driver.run(scenario)


def test_handles_cannot_be_pickled_or_copied(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        client = driver.client
        async with (
            driver.inside(client.lock("a")) as grant,
            driver.inside(client.ring("r").join("m")),
        ):
            transaction, watch = client.transaction(["p"]), client.watch()
            things = (grant, client.lock("b"), client.ring("r"), client.election("e"), client)
            for thing in (*things, transaction, watch):
                for refused in (pickle.dumps, copy.deepcopy):
                    with pytest.raises(TypeError, match="other process"):
                        refused(thing)

    driver.run(scenario)


def test_type_errors_name_the_argument(cluster: InspectedCluster) -> None:
    with Client(cluster.address) as client:
        with pytest.raises(TypeError, match="participants must be a list"):
            client.transaction("db").__enter__()
        with pytest.raises(TypeError, match="keys must be a list"):
            client.ring("r").get_many("abc")
        with pytest.raises(TypeError, match=r"slot .*str.* int"):
            client.once("r", 7)  # type: ignore[arg-type]
        with client.lock("a") as grant, client.transaction(["db"], guards=grant) as transaction:
            transaction.vote("db")
        with pytest.raises(TypeError, match="not int"):
            Client(5)  # type: ignore[arg-type]
