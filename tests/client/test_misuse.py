"""Misuse of a client raises a clear error and never hangs."""

from __future__ import annotations

import asyncio
import copy
import pickle
import signal
import socket
import threading

import pytest

from raftcoord.client import AsyncClient, Client, Lock, Misused, Unavailable
from raftcoord.errors import Malformed, WaitCancelled
from tests.client.harness import PATIENCE, Face, Site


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
        assert list(client._core.urls) == urls


@pytest.mark.parametrize(
    "addresses", ["", [], "a:x", "ftp://a", "http://a/v1", "a:0", "u@a", "a,,b"]
)
def test_what_is_no_address(addresses: str | list[str]) -> None:
    with pytest.raises(Malformed) as refused:
        Client(addresses)
    assert refused.value.fields["field"] == "addresses"


def test_nobody_there() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        port = unused.getsockname()[1]
        with Client(f"127.0.0.1:{port}", patience=1.0) as client:
            with pytest.raises(Unavailable, match="no node of http://") as refused:
                client.lock("a").acquire()
            assert refused.value.fields["addresses"] == [f"http://127.0.0.1:{port}"]
            assert "Connect call failed" in str(refused.value)
            assert "ssl" not in str(refused.value), "nobody asked for it"


def test_a_server_of_another_kind() -> None:
    answers = b"HTTP/1.1 404 Not Found\r\nContent-Type: text/html\r\nContent-Length: 2\r\n\r\nno"
    with socket.create_server(("127.0.0.1", 0)) as server:
        thread = threading.Thread(target=_answer, args=(server, answers), daemon=True)
        thread.start()
        with Client(f"127.0.0.1:{server.getsockname()[1]}", patience=2) as client:
            with pytest.raises(Misused, match="is no node of raftcoord") as refused:
                client.lock("a").acquire()
            assert refused.value.fields["reason"] == "foreign"


def test_tls_on_one_side_only(here: Site) -> None:
    with Client(f"https://{here.address}", patience=2) as client:
        with pytest.raises(Misused, match="speaks no TLS: say http://") as refused:
            client.lock("a").acquire()
        assert refused.value.fields["reason"] == "tls"
    with socket.create_server(("127.0.0.1", 0)) as server:
        # A TLS server also closes the connection when it gets a plain request.
        threading.Thread(target=_answer, args=(server, b""), daemon=True).start()
        with Client(f"127.0.0.1:{server.getsockname()[1]}", patience=1.0) as client:
            with pytest.raises(Unavailable, match="perhaps it wants https://"):
                client.lock("a").acquire()


def _answer(server: socket.socket, answer: bytes) -> None:
    while True:
        try:
            connection, _ = server.accept()
        except OSError:
            return
        with connection:
            connection.recv(65_536)
            connection.sendall(answer)


def test_after_close(here: Site) -> None:
    client = Client(here.address)
    with client.lock("a"):
        pass
    client.close()
    client.close()
    with pytest.raises(Misused, match="the client is closed"):
        client.lock("a").acquire()


def test_in_another_event_loop(here: Site) -> None:
    client = AsyncClient(here.address)

    async def use() -> None:
        async with client.lock("a"):
            pass
        await client._here.caller.close()

    asyncio.run(use())
    with pytest.raises(Misused, match="another event loop"):
        asyncio.run(use())
    client._here.core.close()


def test_a_blocking_wait_for_a_task_of_the_same_event_loop(here: Site) -> None:
    """The task cannot release the lock while the loop is blocked."""

    async def hold(lock: Lock, entered: asyncio.Event, leave: asyncio.Event) -> None:
        with lock:
            entered.set()
            await leave.wait()

    async def story(client: Client) -> None:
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

    with Client(here.address) as client:
        asyncio.run(story(client))


def test_a_blocking_wait_in_an_event_loop_for_another_thread(here: Site) -> None:
    """Notebook cells run in an event loop, and such a wait must be allowed."""

    async def story(client: Client) -> None:
        client.lock("a", wait=PATIENCE).acquire().release()

    with Client(here.address) as client, Client(here.address) as other:
        grant = other.lock("a").acquire()
        waiting = threading.Thread(target=asyncio.run, args=(story(client),))
        waiting.start()
        here.until(lambda house: house.machine.locks.get("a").queue == 1)
        grant.release()
        waiting.join()
        assert here.holders("a") == []


def test_an_endless_wait_in_an_event_loop_outlasts_a_cluster_that_is_away() -> None:
    with socket.socket() as reserved:  # bound but not listening, so it refuses connections
        reserved.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{reserved.getsockname()[1]}"
        with Client(address, patience=0.1) as client:
            lock = client.lock("a", wait=None)

            async def story() -> None:
                with pytest.raises(WaitCancelled):
                    lock.acquire()

            cancelling = threading.Timer(1, lock.cancel)
            cancelling.start()
            asyncio.run(story())
            cancelling.join()


def test_an_exception_of_a_signal_handler_ends_the_wait(here: Site) -> None:
    """Time limits, such as Celery's, work this way."""

    def late(number: int, frame: object) -> None:
        raise TimeoutError("the program's own limit")

    with Client(here.address) as client, Client(here.address) as other:
        before = signal.signal(signal.SIGALRM, late)
        try:
            with other.lock("a"):
                signal.setitimer(signal.ITIMER_REAL, 0.3)
                with pytest.raises(TimeoutError, match="own limit"):
                    client.lock("a", wait=None).acquire()
                here.until(lambda house: house.machine.locks.get("a").queue == 0)
        finally:
            signal.signal(signal.SIGALRM, before)


def test_a_client_that_is_never_used_asks_nobody(here: Site) -> None:
    Client(here.address).close()
    assert here.do(lambda house: house.node.proposed) == 0


def test_what_was_acquired_in_a_task_that_ended(here: Site) -> None:
    """Up to Python 3.11, `asyncio.wait_for` runs the acquire in such a task."""

    async def story() -> None:
        async with AsyncClient(here.address) as client:
            lock = client.lock("a")
            await asyncio.create_task(lock.acquire())
            assert lock.owned()
            assert await lock.release()
            assert here.holders("a") == []

    asyncio.run(story())


def test_logs_name_the_things_of_a_client(face: Face) -> None:
    async def story(face: Face) -> None:
        client = face.client
        shown = [client.lock("a", "b"), client.ring("r"), client.election("e"), client]
        names = ["a, b>", "r>", "e>", f"http://{face.site.address}>"]
        assert [repr(each).split(" ", 1)[1] for each in shown] == names

    face.tell(story)


def test_what_uses_connections_stays_in_its_process(face: Face) -> None:
    async def story(face: Face) -> None:
        client = face.client
        async with face.inside(client.lock("a")) as grant, face.inside(client.ring("r").join("m")):
            transaction, watch = client.transaction(["p"]), client.watch()
            things = (grant, client.lock("b"), client.ring("r"), client.election("e"), client)
            for thing in (*things, transaction, watch):
                for refused in (pickle.dumps, copy.deepcopy):
                    with pytest.raises(TypeError, match="Create a client in the other process"):
                        refused(thing)

    face.tell(story)


def test_values_of_another_kind_are_named(here: Site) -> None:
    with Client(here.address) as client:
        with pytest.raises(TypeError, match="participants is a list"):
            client.transaction("db").__enter__()
        with pytest.raises(TypeError, match="keys are a list"):
            client.ring("r").get_many("abc")
        with pytest.raises(TypeError, match="slot must be a str, not int"):
            client.once("r", 7)  # type: ignore[arg-type]
        with client.lock("a") as grant, client.transaction(["db"], guards=grant) as transaction:
            transaction.vote("db")
        with pytest.raises(TypeError, match="not int"):
            Client(5)  # type: ignore[arg-type]
