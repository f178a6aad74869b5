"""Rejected connections, requests, renewals and watches report the node's reason."""

from __future__ import annotations

import socket
import time
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from raftcoord.client import Client, LockLost, Misused, Unavailable
from raftcoord.errors import Forbidden, LimitReached, RateLimited
from raftcoord.server.operations.quotas import Quotas
from raftcoord.testing.server import InMemory
from tests.client.harness import Face, Site, following
from tests.client.proxy import FaultyProxy

ACTIONS: dict[str, Callable[[Face], Awaitable[Any]]] = {
    "lock": lambda face: face.do(face.client.lock("a").acquire()),
    "once": lambda face: face.do(face.client.once("a", "b")),
    "ring": lambda face: face.do(face.client.ring("r").get("key")),
    "watch": lambda face: face.do(face.client.watch("locks/").ready()),
}


@pytest.mark.parametrize("sockets", ["declined", "open"])
@pytest.mark.parametrize("name", ACTIONS)
def test_an_unknown_host_name_is_named_as_the_cause(face: Face, name: str, sockets: str) -> None:
    async def story(face: Face) -> None:
        with pytest.raises(Forbidden, match=r"'orders.example' is no name of this node; add it to"):
            await ACTIONS[name](face)

    with FaultyProxy(face.site.address, sockets) as proxy:
        proxy.host = "orders.example"
        face.site.address = proxy.address
        face.tell(story, patience=2)


def limit(rate: int) -> Callable[[InMemory], None]:
    """Return a function that limits each caller to `rate` requests per second."""
    quotas = Quotas(rate, rate, time.monotonic)
    return lambda house: object.__setattr__(house.front, "quotas", quotas)


def test_a_rate_limit_is_waited_for_as_long_as_the_caller_waits(here: Site) -> None:
    here.do(limit(1))
    begun = time.monotonic()
    # Connection, session and lock are three requests, each a second after the other.
    with Client(here.address, patience=0.5) as client, client.lock("a", wait=30):
        assert time.monotonic() - begun > 1.5


def test_a_release_waits_for_a_rate_limit(here: Site) -> None:
    with Client(here.address, patience=0.2) as client:
        grant = client.lock("a").acquire()
        quotas = Quotas(1, 1, time.monotonic)
        quotas.take("127.0.0.1", vital=True)  # so that no release is accepted for a second
        here.do(lambda house: object.__setattr__(house.front, "quotas", quotas))
        assert grant.release()
    assert quotas.refused


def test_a_rate_limit_is_the_error_if_the_time_is_over(here: Site) -> None:
    here.do(limit(1))
    # Connecting uses up this second's quota.
    with Client(here.address, patience=0.3) as client:
        with pytest.raises(RateLimited, match="more than 1 requests a second"):
            client.once("report", "monday")


def test_a_watch_goes_on_behind_a_rate_limit(face: Face) -> None:
    async def story(face: Face) -> None:
        watch = await face.do(face.client.watch("rings/").ready())
        quotas = Quotas(1, 1, time.monotonic)
        quotas.take("127.0.0.1", vital=False)  # so that no connection is accepted for a second
        face.site.do(lambda house: object.__setattr__(house.front, "quotas", quotas))
        face.site.hang_up()
        waiting, begun = face.beside(lambda: following(face, watch)), time.monotonic()
        await face.until(lambda: quotas.refused > 0 and time.monotonic() > begun + 0.6)
        face.site.do(lambda house: object.__setattr__(house.front, "quotas", None))
        face.put("/v1/rings/new")
        assert (await face.joined(waiting)).path == "rings/new"
        await face.do(watch.close())

    face.tell(story, patience=0.2)


def test_too_many_connections_are_the_cause(here: Site) -> None:
    here.do(lambda house: setattr(house.manager, "_of_one", 1))
    with Client(here.address) as first, first.lock("a"):
        with Client(here.address, patience=0.3) as second:
            with pytest.raises(LimitReached, match="1 connections from this address"):
                second.lock("b").acquire()


def test_a_lock_says_why_it_could_not_be_renewed(here: Site) -> None:
    with Client(here.address) as client, Client(here.address) as operator:
        grant = client.lock("a", ttl=2).acquire()
        operator._core.ask("POST", "/v1/access:begin", {"identity": "root"})
        assert grant.lost.wait(10)
        with pytest.raises(LockLost, match="for 2 s: this cluster wants a credential"):
            grant.ensure_held()


@pytest.mark.parametrize(
    ("fault", "kind", "text"),
    [
        ("login page", Misused, r"is no node of raftcoord: HTTP 200 \(text/html\)"),
        ("redirect", Misused, "redirects to https://login.example/; use the address of a node"),
        ("unsent", Unavailable, r"HTTP 502 \(text/html\) came from a proxy, not from a"),
    ],
)
def test_a_proxy_is_named_as_the_cause(
    here: Site, fault: str, kind: type[Exception], text: str
) -> None:
    with FaultyProxy(here.address) as proxy, Client(proxy.address, patience=0.3) as client:
        proxy.plan = lambda method, path: fault
        with pytest.raises(kind, match=text):
            client.once("a", "b")


def test_each_request_has_an_error_of_its_own() -> None:
    """A shared error would accumulate the traceback, and memory, of each request in an outage."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        with Client(f"127.0.0.1:{silent.getsockname()[1]}", patience=0.05) as client:
            errors = []
            for _ in range(3):
                with pytest.raises(Unavailable) as refused:
                    client.lock("a").acquire()
                errors.append(refused.value)
    assert len({id(error) for error in errors}) == 3
    assert [error.__cause__ for error in errors] == [None] * 3
