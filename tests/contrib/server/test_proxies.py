"""The configurations of docs/operate/proxies.md, in real proxies between clients and a node."""

from __future__ import annotations

import asyncio
import re
import socket
import socketserver
import threading
from collections.abc import Iterator
from pathlib import Path

import aiohttp
import msgspec
import pytest

from raftcoord.client import Client
from raftcoord.client.options import MAX_WAIT
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import wait_for
from tests.contrib.server.proxies import DEPLOY, Proxy


@pytest.fixture(params=["nginx", "haproxy", "nginx-tcp", "haproxy-tcp"])
def proxy(
    request: pytest.FixtureRequest, raftcoord_cluster: MemoryCluster, tmp_path: Path
) -> Iterator[Proxy]:
    """Provide a proxy in front of a node."""
    name, _, mode = request.param.partition("-")
    made = Proxy(name, tmp_path, raftcoord_cluster.address, tcp=mode == "tcp")
    yield made
    made.close()


def test_clients_work_through_a_proxy(proxy: Proxy) -> None:
    with Client(proxy.url) as client, Client(proxy.url) as other:
        watch = client.watch("locks/").ready()
        grant = client.lock("orders/42").acquire()
        assert next(watch).path == "locks/orders/42"
        waiting = threading.Thread(target=other.lock("orders/42", wait=30).acquire)
        waiting.start()
        wait_for(lambda: client.lock("orders/42").contenders()["queue"], "a client waits")
        grant.release()
        waiting.join()
        watch.close()
        with client.ring("cache/a").join("m/1"):
            assert client.ring("cache/a").get("user:42") == "m/1"


def test_each_feature_of_http_passes_the_proxy(proxy: Proxy) -> None:
    async def use() -> None:
        async with (
            aiohttp.ClientSession(proxy.url, timeout=aiohttp.ClientTimeout(20)) as http,
            # Host is forwarded: the node knows one name and rejects the other.
            http.get("/v1/locks", headers={"Host": "node-1.example"}) as known,
            http.get("/v1/locks", headers={"Host": "other.example"}) as unknown,
            http.get("/v1/watch") as watch,
            http.ws_connect("/v1/stream") as stream,
        ):
            assert (known.status, unknown.status) == (200, 403)
            assert (await watch.content.readuntil(b"\n\n")).startswith(b"id: ")
            body = {"owner": "me", "ttl": 30}
            target = "/v1/locks/orders%2F42/acquire"
            await stream.send_bytes(msgspec.msgpack.encode([[1, "POST", target, body]]))
            (response,) = msgspec.msgpack.decode(await stream.receive_bytes())
            assert (response[1], response[3]["name"]) == (200, "orders/42")
            # The event is short: a proxy that buffers would hold it back.
            assert b"locks/orders/42" in await watch.content.readuntil(b"\n\n")

    asyncio.run(use())


def test_a_caller_that_leaves_does_not_stay_in_the_queue(
    proxy: Proxy, raftcoord_client: Client
) -> None:
    with raftcoord_client.lock("a"):
        body = b'{"owner": "impatient", "ttl": 30, "wait": 60}'
        head = (
            f"POST /v1/locks/a/acquire HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}"
        )
        with socket.create_connection(("127.0.0.1", proxy.port)) as caller:
            caller.sendall(f"{head}\r\nContent-Type: application/json\r\n\r\n".encode() + body)
            wait_for(lambda: raftcoord_client.lock("a").contenders()["queue"], "it waits")
        wait_for(lambda: not raftcoord_client.lock("a").contenders()["queue"], "it has left")


def test_no_proxy_ends_the_longest_wait() -> None:
    settings = [(DEPLOY / name).read_text() for name in ("nginx.conf", "haproxy.cfg")]
    for text, count in zip(settings, (1, 3), strict=True):
        seconds = re.findall(r"(?:read_timeout|client|server|tunnel) (\d+)s", text)
        assert len(seconds) == count
        assert min(map(int, seconds)) > MAX_WAIT


@pytest.mark.parametrize("name", ["nginx.conf", "nginx-tcp.conf"])
def test_nginx_tries_a_restarted_node_again_after_a_second(name: str) -> None:
    """By default it avoids a node for 10 s, so a quick rolling restart leaves none in use."""
    options = re.findall(r"server 127\.0\.0\.1:\d+ *(.*);", (DEPLOY / name).read_text())
    assert options == ["fail_timeout=1s"] * 3


@pytest.mark.parametrize("name", ["nginx", "haproxy"])
def test_a_request_is_sent_once(name: str, tmp_path: Path) -> None:
    """Each of the two nodes receives requests and dies before it responds."""
    received = []

    class Dying(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            line = self.request.recv(65_536).partition(b"\r\n")[0].decode()
            if "/readyz" in line:
                self.request.sendall(b"HTTP/1.0 200 OK\r\n\r\n")
            elif line:
                received.append(line)

    nodes = [socketserver.ThreadingTCPServer(("127.0.0.1", 0), Dying) for _ in range(2)]
    for node in nodes:
        threading.Thread(target=node.serve_forever).start()
    proxy = Proxy(name, tmp_path, *(f"127.0.0.1:{node.server_address[1]}" for node in nodes))
    try:
        with socket.create_connection(("127.0.0.1", proxy.port)) as caller:
            caller.sendall(b"DELETE /v1/rings/a%2Fb HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert caller.recv(65_536).startswith(b"HTTP/1.1 502")
        assert received == ["DELETE /v1/rings/a%2Fb HTTP/1.1"]
    finally:
        proxy.close()
        for node in nodes:
            node.shutdown()
            node.server_close()
