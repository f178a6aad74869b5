"""The simple classes behind a proxy that loses responses."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import closing

import pytest

from raftcoord.errors import Forbidden, OutcomeUnknown
from raftcoord.simple import DistributedLock, DistributedTransaction
from raftcoord.simple.server import Server
from raftcoord.testing import MemoryCluster
from tests.client.proxy import LOST, FaultyProxy
from tests.simple.stub import StubServer


@pytest.fixture
def cluster() -> Iterator[MemoryCluster]:
    with MemoryCluster() as opened:
        yield opened


@pytest.fixture
def proxy(cluster: MemoryCluster) -> Iterator[FaultyProxy]:
    with FaultyProxy(cluster.address) as opened:
        yield opened


def holders(cluster: MemoryCluster) -> int:
    return len(cluster.do(lambda server: server.machine.locks.get("k").holders))


def lock(proxy: FaultyProxy, timeout: float = 5) -> DistributedLock:
    return DistributedLock(f"http://{proxy.address}/lock", key="k", timeout=timeout)


def transaction(proxy: FaultyProxy, timeout: float = 5) -> DistributedTransaction:
    url = f"http://{proxy.address}/transaction"
    return DistributedTransaction(url, key="t", timeout=timeout)


@pytest.mark.parametrize("fault", [*LOST, "unsent"])
def test_operations_succeed_despite_lost_responses(
    cluster: MemoryCluster, proxy: FaultyProxy, fault: str
) -> None:
    one, two = lock(proxy), transaction(proxy)
    proxy.fail_first(fault)
    assert one.acquire()
    assert holders(cluster) == 1
    proxy.fail_first(fault)
    one.release()
    assert holders(cluster) == 0
    for decide in (two.commit, two.rollback):
        proxy.fail_first(fault)
        assert two.prepare()
        proxy.fail_first(fault)
        decide()


def test_nothing_that_may_be_done_is_reported_as_failed(proxy: FaultyProxy) -> None:
    held, prepared = lock(proxy, 0.1), transaction(proxy, 0.1)
    held.acquire()
    prepared.prepare()
    proxy.plan = lambda method, path: "error page"
    for call in (held.release, prepared.commit, lock(proxy, 0.1).acquire):
        with pytest.raises(OutcomeUnknown, match=r"HTTP 502 \(text/html\) came from a proxy"):
            call()


def test_a_get_that_a_proxy_sends_twice_takes_the_lock_once(
    cluster: MemoryCluster, proxy: FaultyProxy
) -> None:
    """nginx does this if the first node does not respond."""
    proxy.twice = 1
    with lock(proxy):
        assert holders(cluster) == 1
    assert holders(cluster) == 0


def test_a_rejection_carries_the_nodes_message(proxy: FaultyProxy) -> None:
    proxy.host = "orders.example"
    for call in (lock(proxy).acquire, transaction(proxy).prepare):
        with pytest.raises(Forbidden, match="add it to"):
            call()


def test_a_date_in_retry_after_counts_from_the_proxys_clock() -> None:
    page = (
        b"Date: Mon, 01 Jan 2024 12:00:00 GMT\r\n"
        b"Retry-After: Mon, 01 Jan 2024 12:00:07 GMT\r\n\r\nbusy"
    )
    with closing(StubServer([503], page)) as stub:
        server = Server(f"http://127.0.0.1:{stub.port}", 5, "/lock")
        with pytest.raises(OutcomeUnknown) as raised:
            asyncio.run(server.request("GET", {}, Forbidden))
    assert raised.value.fields["retry_after"] == 7
