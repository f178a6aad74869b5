"""DistributedLock against an in-memory server."""

import pickle
import re
import socket
import threading
import time
from datetime import timedelta
from typing import Any

import pytest

from raftcoord.errors import Malformed, NoLeader, NotHolder, NotReady, OutcomeUnknown
from raftcoord.simple import DistributedLock, DistributedTransaction
from raftcoord.simple.server import Server
from raftcoord.testing import MemoryCluster
from tests.client.harness import InspectedCluster
from tests.simple.stub import StubServer


def lock(cluster: MemoryCluster, **fields: float) -> DistributedLock:
    return DistributedLock(f"http://{cluster.address}/lock", key="a/b", **fields)


def holders(cluster: MemoryCluster) -> int:
    return len(cluster.do(lambda server: server.machine.locks.get("a/b").holders))


def test_acquire_and_release() -> None:
    with MemoryCluster() as cluster:
        one = lock(cluster)
        assert one.acquire() is True
        assert holders(cluster) == 1
        one.release()
        assert holders(cluster) == 0
        with pytest.raises(NotHolder):
            one.release()


def test_a_block_holds_the_lock() -> None:
    with MemoryCluster() as cluster:
        with lock(cluster) as held:
            assert isinstance(held, DistributedLock)
            assert holders(cluster) == 1
        assert holders(cluster) == 0
        with pytest.raises(KeyError), lock(cluster):
            raise KeyError
        assert holders(cluster) == 0


def test_two_objects_are_two_holders() -> None:
    with InspectedCluster() as cluster:
        one, two = lock(cluster), lock(cluster)
        one.acquire()
        with pytest.raises(NotHolder):
            two.release()
        got = threading.Event()

        def wait() -> None:
            two.acquire()
            got.set()

        waiter = threading.Thread(target=wait)
        waiter.start()
        # Wait until the waiter has been rejected at least once.
        until = time.monotonic() + 10
        while cluster.do(lambda server: server.node.barriers) < 2:
            assert time.monotonic() < until
        assert not got.is_set()
        one.release()
        assert got.wait(10)
        waiter.join(10)
        two.release()


def test_threads_exclude_each_other() -> None:
    with MemoryCluster() as cluster:
        inside: list[int] = []
        most: list[int] = []

        def work(number: int) -> None:
            for _ in range(5):
                with lock(cluster):
                    inside.append(number)
                    most.append(len(inside))
                    inside.remove(number)

        threads = [threading.Thread(target=work, args=(number,)) for number in range(6)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(30)
        assert len(most) == 30
        assert max(most) == 1


def test_a_lock_that_ran_out_is_no_longer_held() -> None:
    with MemoryCluster() as cluster:
        one = lock(cluster, expire=5)
        one.acquire()
        cluster.do(lambda server: server.node.advance(5_000))
        with pytest.raises(NotHolder):
            one.release()
        with pytest.raises(NotHolder), lock(cluster, expire=5):
            cluster.do(lambda server: server.node.advance(5_000))
        # The block's own exception is not masked.
        with pytest.raises(KeyError):
            _lose_it_and_fail(cluster)


def _lose_it_and_fail(cluster: MemoryCluster) -> None:
    with lock(cluster, expire=5):
        cluster.do(lambda server: server.node.advance(5_000))
        raise KeyError


def test_an_election_is_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcoord.server.gateway.gateway.SUBMIT_TIMEOUT", 0.05)
    with MemoryCluster() as cluster:
        cluster.do(lambda server: server.node.faults.extend(["overloaded", "no-leader"]))
        assert lock(cluster).acquire()


def test_a_cluster_without_a_leader_is_an_error_in_the_end() -> None:
    with MemoryCluster() as cluster:
        cluster.do(lambda server: setattr(server.gateway, "send", _refuse))
        with pytest.raises(NoLeader):
            lock(cluster, timeout=1.0).acquire()


def _refuse(*_: object, **__: object) -> None:
    raise NoLeader("none", retry_after=1)


def value_of(request: str) -> str:
    return re.findall(r"value=(\w+)", request)[0]


def test_an_unanswered_acquire_is_undone_before_the_retry() -> None:
    server = StubServer([None, None, 200, 409, 200, None, 409])
    one = DistributedLock(f"http://127.0.0.1:{server.port}/lock", key="k", expire=7)
    assert one.acquire()
    one.release()
    expires = [re.findall(r"expire=(\w+)", request)[0] for request in server.requests]
    # Acquire (lost), undo (lost), undo, acquire (held), acquire, release (lost), release (gone).
    assert expires == ["7", "0", "0", "7", "7", "0", "0"]
    assert len({value_of(request) for request in server.requests}) == 1
    server.close()


@pytest.mark.parametrize("kind", [DistributedLock, DistributedTransaction])
def test_an_interrupted_request_is_undone(monkeypatch: pytest.MonkeyPatch, kind: Any) -> None:
    exchange = Server._exchange

    def interrupted(*request: Any) -> None:
        monkeypatch.undo()
        exchange(*request)  # the node executes it
        raise KeyboardInterrupt

    with MemoryCluster() as cluster:
        path = "/lock" if kind is DistributedLock else "/transaction"
        monkeypatch.setattr(Server, "_exchange", interrupted)
        one = kind(f"http://{cluster.address}{path}", key="a/b")
        with pytest.raises(KeyboardInterrupt):
            one.acquire() if kind is DistributedLock else one.prepare()
        assert holders(cluster) == 0
        assert DistributedTransaction(f"http://{cluster.address}/transaction", key="a/b").prepare()


def test_a_silent_server_raises_outcome_unknown() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/lock"
        with pytest.raises(OutcomeUnknown) as raised:
            DistributedLock(url, timeout=0.05).acquire()
    assert raised.value.blame == "unknown"


def test_an_unreachable_server_raises_not_ready() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/lock"
    with pytest.raises(NotReady) as raised:
        DistributedLock(url, timeout=0.1).acquire()
    assert raised.value.fields["reason"] == "unreachable"


@pytest.mark.parametrize(
    "fields",
    [
        {"url": "localhost:8080/lock"},
        {"url": "ftp://localhost/lock"},
        {"url": "http://localhost:99999/lock"},
        {"timeout": 0},
        {"expire": 0},
        {"expire": -1},
        {"expire": 86_401},
        {"expire": float("nan")},
        {"expire": "5s"},
        {"expire": None},
        {"expire": True},
        {"expire": 10**400},
        {"timeout": None},
        {"timeout": "5s"},
        {"timeout": 10**400},
        {"timeout": 1e300},
        {"timeout": float("inf")},
        {"timeout": float("nan")},
        {"key": None},
        {"key": 5},
        {"key": "\ud800"},
        {"url": None},
        {"url": "http://[::1/lock"},
        {"url": "http://localhost/\ud800"},
    ],
)
@pytest.mark.parametrize("kind", [DistributedLock, DistributedTransaction])
def test_invalid_arguments_are_rejected_at_construction(
    kind: Any, fields: dict[str, object]
) -> None:
    with pytest.raises(Malformed) as raised:
        kind(**fields)
    assert raised.value.fields["field"] == next(iter(fields))
    assert raised.value.fields["allowed"]
    raised.value.detail.encode()


def test_the_server_rejects_an_empty_key() -> None:
    with MemoryCluster() as cluster, pytest.raises(Malformed) as raised:
        DistributedLock(f"http://{cluster.address}/lock", key="").acquire()
    assert raised.value.fields["field"] == "key"


def test_a_url_without_a_path_durations_and_pickles() -> None:
    with MemoryCluster() as cluster:
        base = f"http://{cluster.address}"
        one = DistributedLock(base, timedelta(seconds=9), "a", expire=timedelta(seconds=20))
        one.acquire()
        one.expire = timedelta(seconds=30)
        pickle.loads(pickle.dumps(one)).release()  # the same identity in another process
        one.acquire()
        one.release()
        transaction = DistributedTransaction(f"{base}/", expire="20")  # type: ignore[arg-type]
        assert transaction.prepare()
        transaction.commit()
    pickle.loads(pickle.dumps(DistributedLock("https://localhost")))
