"""Lookups that hang, of participants and of members."""

import asyncio
import socket
import threading
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest

from raftcoord.consensus.transport.dialing import Dialing
from raftcoord.consensus.transport.peers import PeerAddress
from raftcoord.server.saga_callbacks.sender import (
    AddressPolicy,
    HttpRequest,
    HttpSender,
    NotDelivered,
)
from raftcoord.shared import resolver
from tests.server.harness import TIMEOUT, in_loop, served, until


class NameServer:
    """Replacement for `getaddrinfo`, in which names that start with "hangs" wait for `answers`."""

    def __init__(self) -> None:
        self.answers = threading.Event()
        self.asked: Counter[str] = Counter()

    def __call__(self, host: str, port: int | None, *_: Any, **__: Any) -> list[Any]:
        self.asked[host] += 1
        if host.startswith("hangs"):
            self.answers.wait()
        if host.startswith("fails"):
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", port or 0))]


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Iterator[NameServer]:
    server = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server)
    monkeypatch.setattr(resolver, "SLOW", 0.01)
    yield server
    server.answers.set()


@in_loop
async def test_hanging_names_delay_no_other_participant(
    names: NameServer, caplog: pytest.LogCaptureFixture
) -> None:
    sender = HttpSender(AddressPolicy(["127.0.0.1/32"]))

    async def get(address: str, timeout: float) -> int | str:
        request = HttpRequest("GET", f"http://{address}/livez", {}, b"", timeout)
        try:
            return (await sender.send(request)).status
        except NotDelivered as error:
            return str(error)

    async with served() as server:
        try:
            # These are more names than asyncio's default executor has threads.
            hosts = [f"hangs{number}.test" for number in range(40)]
            for port in (1, 2):
                errors = await asyncio.gather(*(get(f"{host}:{port}", 0.01) for host in hosts))
            await until(lambda: all(names.asked[host] for host in hosts))
            assert await get(f"node-1.example:{server.port}", TIMEOUT) == 200
            assert errors[0] == "the name server does not answer for hangs0.test"
            assert {names.asked[host] for host in hosts} == {1}
            await until(lambda: "does not answer for hangs0.test" in caplog.text)
            assert "name server does not answer" in str(await get("fails.test", TIMEOUT))
        finally:
            names.answers.set()
            await sender.close()


@in_loop
async def test_a_member_is_dialed_at_its_last_address_while_its_name_hangs(
    names: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.consensus.transport.dialing.LOOKUP_WAIT", 0.01)
    unused: Any = None
    dialing = Dialing([PeerAddress("hangs.test", 1)], unused, unused, 0, timeout=0.01)
    for _ in range(3):
        with pytest.raises(OSError, match="the name server does not answer for hangs"):
            await dialing._resolve("hangs.test")
    await until(lambda: names.asked["hangs.test"] > 0)
    assert names.asked["hangs.test"] == 1
    names.answers.set()
    await until(lambda: not dialing._resolver.is_pending("hangs.test"))
    names.answers.clear()
    assert await dialing._resolve("hangs.test") == ["127.0.0.1"], "the late answer counts"


@in_loop
async def test_a_member_is_dialed_at_its_last_address_after_its_name_is_withdrawn(
    names: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def withdrawn(*_: Any, **__: Any) -> list[Any]:
        raise socket.gaierror(socket.EAI_NONAME, "no such name")

    unused: Any = None
    dialing = Dialing([PeerAddress("n2.test", 1)], unused, unused, 0, timeout=TIMEOUT)
    await dialing._resolve("n2.test")
    monkeypatch.setattr(socket, "getaddrinfo", withdrawn)
    assert await dialing._resolve("n2.test") == ["127.0.0.1"]
