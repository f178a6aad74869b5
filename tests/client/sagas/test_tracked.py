"""Sagas, TCC and messages with participants that the leader calls over HTTP."""

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from raftcoord.client import Malformed, Message, TransactionDecided, TransactionExists, receive
from raftcoord.errors import Forbidden
from raftcoord.server.saga_callbacks.urls import AllowList, InvalidUrl
from tests.client.harness import Driver

SECRET = "0123456789abcdef\n"


class Service(HTTPServer):
    """Participant that responds to a request for its vote with the status in its URL."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.messages: list[Message] = []

    def urls(self, **statuses: int) -> dict[str, str]:
        return {
            name: f"http://127.0.0.1:{self.server_port}/{one}" for name, one in statuses.items()
        }

    def calls(self) -> list[str]:
        return [f"{one.decision or 'do'} {one.participant}" for one in self.messages]


class Handler(BaseHTTPRequestHandler):
    server: Service

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        message = receive(self.headers, body, SECRET)
        self.server.messages.append(message)
        self.send_response_only(200 if message.decision else int(self.path[1:]))
        self.end_headers()
        self.wfile.write(json.dumps(list(message.results)).encode())


@pytest.fixture
def service() -> Iterator[Service]:
    with Service() as server:
        threading.Thread(target=server.serve_forever, args=[0.005]).start()
        yield server
        server.shutdown()


def test_a_message_is_sent_once_per_key(driver: Driver, service: Service) -> None:
    async def scenario(d: Driver) -> None:
        urls, meta = service.urls(mail=200, audit=200), {"to": ("ä", 1)}
        with pytest.raises(Forbidden):
            await d.call(d.client.send(urls))
        d.cluster.enable_callbacks(SECRET)
        d.cluster.do(lambda server: server.node.faults.append("answer-lost"))
        sent = await d.call(d.client.send(urls, meta=meta, key="k"))
        await d.until(lambda: len(service.messages) == 2)
        again = await d.call(d.client.send(dict(reversed(urls.items())), meta=meta, key="k"))
        assert (again.id, again.decision) == (sent.id, "commit")
        assert [one.meta for one in service.messages] == [{"to": ["ä", 1]}] * 2
        with pytest.raises(TransactionExists, match="different meta"):
            await d.call(d.client.send(urls, key="k"))
        with pytest.raises(TransactionExists, match="participants mail, audit"):
            await d.call(d.client.send(service.urls(mail=200), meta=meta, key="k"))

    driver.run(scenario)


def test_a_refused_saga_is_undone(driver: Driver, service: Service) -> None:
    async def scenario(d: Driver) -> None:
        urls = service.urls(z=200, a=409, never=200)
        saga = await d.call(d.client.saga(urls, key="k"))
        assert await d.call(saga.wait(30, until="finished")) == "abort"
        assert service.calls() == ["do z", "do a", "abort a", "abort z"]
        for one in (saga, await d.call(d.client.saga(urls, key="k"))):
            assert (one.id, one.finished, one.reason, one.refused_by) == (1, True, "vote", "a")
            assert one.results == {"z": [], "a": ["z"]}
        with pytest.raises(TransactionExists, match="another kind"):
            await d.call(d.client.tcc(urls, key="k"))
        with pytest.raises(TransactionExists, match="participants z, a"):
            await d.call(d.client.saga(dict(sorted(urls.items())), key="k"))

    driver.cluster.enable_callbacks(SECRET)
    driver.run(scenario)


def test_participants_vote_and_acknowledge_by_id(driver: Driver, service: Service) -> None:
    async def scenario(d: Driver) -> None:
        trip = await d.call(d.client.tcc({"clerk": None, **service.urls(hotel=202)}))
        await d.until(lambda: bool(service.messages))
        d.cluster.end_sessions()
        await d.call(trip.retry())
        assert await d.call(trip.wait(0.01)) is None
        other = d.client.attach(service.messages[0].transaction)
        with pytest.raises(Malformed, match="1025 bytes"):
            await d.call(other.vote("hotel", result="x" * 1023))
        await d.call(other.vote("hotel", result="x" * 1022))
        await d.call(other.vote("clerk", result=0))
        assert await d.call(trip.wait(0.01, until="finished")) is None
        assert (trip.decision, trip.results) == ("commit", {"clerk": 0, "hotel": "x" * 1022})
        await d.call(other.acknowledge("clerk"))
        assert await d.call(trip.wait(30, until="finished")) == "commit"
        assert "commit hotel" in service.calls()
        with pytest.raises(TransactionDecided):
            await d.call(trip.rollback())

    driver.cluster.enable_callbacks(SECRET)
    driver.run(scenario)


def test_any_port_keeps_scheme_host_and_path() -> None:
    allowed = AllowList(["http://a.example:*/raft", "http://[::1]:*"])
    assert all(map(allowed.allows, ["http://a.example/raft", "http://[::1]:5/x"]))
    others = ["https://a.example:5/raft", "http://b.example:5/raft", "http://a.example:5/rafts"]
    assert not any(map(allowed.allows, others))
    with pytest.raises(InvalidUrl):
        allowed.allows("http://a.example:*/raft")
