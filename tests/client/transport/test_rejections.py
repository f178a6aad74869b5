"""Rejected connections, requests, renewals and watches report the node's reason."""

from __future__ import annotations

import socket
import time
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from raftcoord.client import Client, LockLost, Misused, Unavailable
from raftcoord.client.transport.retries import is_node_specific
from raftcoord.errors import Forbidden, LimitReached, OutcomeUnknown, Overloaded, RateLimited
from raftcoord.server.flow.quotas import Quotas
from raftcoord.testing.server import InMemoryServer
from tests.client.harness import Driver, InspectedCluster, next_change
from tests.client.proxy import FaultyProxy

ACTIONS: dict[str, Callable[[Driver], Awaitable[Any]]] = {
    "lock": lambda driver: driver.call(driver.client.lock("a").acquire()),
    "once": lambda driver: driver.call(driver.client.once("a", "b")),
    "ring": lambda driver: driver.call(driver.client.ring("r").get("key")),
    "watch": lambda driver: driver.call(driver.client.watch("locks/").ready()),
}


@pytest.mark.parametrize("sockets", ["declined", "open"])
@pytest.mark.parametrize("name", ACTIONS)
def test_an_unknown_host_name_is_named_as_the_cause(
    driver: Driver, name: str, sockets: str
) -> None:
    async def scenario(driver: Driver) -> None:
        with pytest.raises(Forbidden, match=r"'orders.example' .*host name"):
            await ACTIONS[name](driver)

    with FaultyProxy(driver.cluster.address, sockets) as proxy:
        proxy.host = "orders.example"
        driver.cluster.address = proxy.address
        driver.run(scenario, retry_timeout=2)


def limit(rate: int) -> Callable[[InMemoryServer], None]:
    """Return a function that limits each caller to `rate` requests per second."""
    quotas = Quotas(rate, rate, time.monotonic)
    return lambda server: object.__setattr__(server.context, "quotas", quotas)


@pytest.mark.usefixtures("patient_connecting")
def test_an_acquire_waits_out_a_rate_limit(cluster: InspectedCluster) -> None:
    cluster.do(limit(1))
    begun = time.monotonic()
    # Connection, session and lock are three requests, each a second after the other.
    with Client(cluster.address, retry_timeout=0.5) as client, client.lock("a", wait=30):
        assert time.monotonic() - begun > 1.5


@pytest.mark.usefixtures("patient_connecting")
def test_a_release_waits_for_a_rate_limit(cluster: InspectedCluster) -> None:
    with Client(cluster.address, retry_timeout=0.2) as client:
        grant = client.lock("a").acquire()
        quotas = Quotas(1, 1, time.monotonic)
        quotas.take("127.0.0.1", priority=True)  # so that no release is accepted for a second
        cluster.do(lambda server: object.__setattr__(server.context, "quotas", quotas))
        assert grant.release()
    assert quotas.refused


@pytest.mark.usefixtures("patient_connecting")
def test_a_rate_limit_is_the_error_if_the_time_is_over(cluster: InspectedCluster) -> None:
    cluster.do(limit(1))
    # Connecting uses up this second's quota.
    with Client(cluster.address, retry_timeout=0.3) as client:
        with pytest.raises(RateLimited, match="more than 1 requests per second"):
            client.once("report", "monday")


@pytest.mark.usefixtures("patient_connecting")
def test_a_watch_resumes_after_a_rate_limit(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        watch = await driver.call(driver.client.watch("rings/").ready())
        quotas = Quotas(1, 1, time.monotonic)
        quotas.take("127.0.0.1", priority=False)  # so that no connection is accepted for a second
        driver.cluster.do(lambda server: object.__setattr__(server.context, "quotas", quotas))
        driver.cluster.hang_up()
        waiting, begun = driver.spawn(lambda: next_change(driver, watch)), time.monotonic()
        await driver.until(lambda: quotas.refused > 0 and time.monotonic() > begun + 0.6)
        driver.cluster.do(lambda server: object.__setattr__(server.context, "quotas", None))
        driver.put("/v1/rings/new")
        assert (await driver.join(waiting)).path == "rings/new"
        await driver.call(watch.close())

    driver.run(scenario, retry_timeout=0.2)


@pytest.mark.usefixtures("patient_connecting")
def test_too_many_connections_are_the_cause(cluster: InspectedCluster) -> None:
    cluster.do(lambda server: setattr(server.http_server, "_per_address", 1))
    with Client(cluster.address) as first, first.lock("a"):
        with Client(cluster.address, retry_timeout=0.3) as second:
            with pytest.raises(LimitReached, match="1 connections from this address"):
                second.lock("b").acquire()


def test_a_client_leaves_a_sick_node_but_not_a_busy_one() -> None:
    assert is_node_specific(Overloaded("at the limit", reason="connections"))
    assert is_node_specific(OutcomeUnknown("no outcome in time", reason="timeout"))
    assert not is_node_specific(Overloaded("too many pending commands"))


def test_a_lock_says_why_it_could_not_be_renewed(cluster: InspectedCluster) -> None:
    with Client(cluster.address) as client, Client(cluster.address) as operator:
        grant = client.lock("a", ttl=2).acquire()
        operator._core.request("POST", "/v1/access:begin", {"identity": "root"})
        assert grant.lost.wait(10)
        with pytest.raises(LockLost, match=r"2 s.* credential"):
            grant.ensure_held()


@pytest.mark.parametrize(
    ("fault", "kind", "text"),
    [
        ("login page", Misused, r"is not a raftcoord node: HTTP 200 \(text/html\)"),
        ("redirect", Misused, "redirects to https://login.example/; use the address of a node"),
        ("unsent", Unavailable, r"HTTP 502 \(text/html\) came from a proxy, not from a"),
    ],
)
@pytest.mark.usefixtures("patient_connecting")
def test_a_proxy_is_named_as_the_cause(
    cluster: InspectedCluster, fault: str, kind: type[Exception], text: str
) -> None:
    with FaultyProxy(cluster.address) as proxy, Client(proxy.address, retry_timeout=0.3) as client:
        proxy.plan = lambda method, path: fault
        with pytest.raises(kind, match=text):
            client.once("a", "b")


def test_each_request_has_an_error_of_its_own() -> None:
    """A shared error would accumulate the traceback, and memory, of each request in an outage."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        with Client(f"127.0.0.1:{silent.getsockname()[1]}", retry_timeout=0.05) as client:
            errors = []
            for _ in range(3):
                with pytest.raises(Unavailable) as refused:
                    client.lock("a").acquire()
                errors.append(refused.value)
    assert len({id(error) for error in errors}) == 3
    assert [error.__cause__ for error in errors] == [None] * 3
