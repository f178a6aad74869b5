"""The cluster of the stall scenario, and the client that attributes its stalls to requests."""

from __future__ import annotations

import asyncio
import re
import secrets
import sys
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

import aiohttp
import msgspec
from yarl import URL

from bench.errors import BenchError
from bench.systems.nodes import HOST, Node
from bench.systems.raftcoord import Raftcoord
from cluster.harness.waiting import wait_for

CONCURRENCY = 64
ATTEMPTS = 120
JSON, MSGPACK = "application/json", "application/msgpack"
SUCCESS, REJECTION, EITHER = range(200, 300), range(400, 500), range(200, 500)
RESYNC = b"event: resync"
_PARAMETER = re.compile(r"\{\w+\}")


class TimedCluster(Raftcoord):
    """Nodes of `timed_node`. Their election timeout is long, for the sake of busy machines.

    They keep few entries after a snapshot, so that a follower soon needs that snapshot.
    """

    protocols = ("dtm", "etcd")
    raft_settings = "election_timeout = 2\nkeep_entries = 10\n"

    def _prepare(self, ports: Sequence[int]) -> list[Node]:
        secret = self.folder / "callbacks.secret"
        secret.write_text(secrets.token_hex(32), encoding="ascii")
        secret.chmod(0o600)
        self.callback_url = f"http://{HOST}:{ports[0]}/"
        self._more = (
            f"[raft]\n{self.raft_settings}"
            f'[callbacks]\nallow = ["{self.callback_url}"]\nsecret_file = "{secret}"\n'
        )
        return super()._prepare(ports)

    def _command(self, name: str, *more: str) -> list[str]:
        _, _, _, *rest = super()._command(name, *more)
        turns = str(self.folder / f"{name}.turns")
        return [sys.executable, "-m", "bench.scenarios.stalls.timed_node", turns, *rest]


class Call(NamedTuple):
    """A request.

    Attributes:
        route: method and path pattern, such as "GET /v1/locks/{name}".
        names: the values of the path parameters.
        body: a value to encode as `media`, or bytes to send unchanged.
    """

    route: str
    names: Sequence[object] = ()
    body: Any = None
    query: dict[str, Any] | None = None
    media: str = JSON

    @property
    def method(self) -> str:
        return self.route.split()[0]

    @property
    def target(self) -> str:
        names = iter(self.names)
        path = _PARAMETER.sub(lambda _: quote(str(next(names)), safe=""), self.route.split()[1])
        return f"{path}?{urlencode(self.query)}" if self.query else path

    @property
    def data(self) -> bytes | None:
        if self.body is None or isinstance(self.body, bytes):
            return self.body
        encode = msgspec.json.encode if self.media == JSON else msgspec.msgpack.encode
        return encode(self.body)


class Run:
    """Client of the leader.

    Args:
        is_short: leave out the cases that repeat another with a different encoding or shape.

    Attributes:
        stalls: case → processor seconds of the longest turn of any node.
        headers: sent with each request.
        port: that of the leader.
    """

    def __init__(self, cluster: TimedCluster, http: aiohttp.ClientSession, is_short: bool) -> None:
        self.is_short = is_short
        self.callback_url = cluster.callback_url
        self.stalls: dict[str, float] = {}
        self.headers: dict[str, str] = {}
        self._cluster = cluster
        self._http = http
        self._read: dict[Path, int] = {}
        self.port = cluster.settle().port

    @asynccontextmanager
    async def case(self, label: str) -> AsyncIterator[None]:
        """Attribute all turns to this case until every node has applied its commands."""
        yield
        for node in self._cluster.nodes:
            if node.child.alive:
                await self._request(node.port, Call("GET /v1/access"))
        self.stalls[label] = max(self._longest_turn(), self.stalls.get(label, 0.0))

    def _longest_turn(self) -> float:
        """Return the longest turn since the last call."""
        turns = [0.0]
        for file in self._cluster.folder.glob("*.turns"):
            lines = file.read_bytes().split(b"\n")[:-1]
            turns += map(float, lines[self._read.get(file, 0) :])
            self._read[file] = len(lines)
        return max(turns)

    async def send(self, call: Call, expected: range = SUCCESS, *, keyed: bool = False) -> Any:
        """Return the body of the response if it is small JSON.

        Args:
            keyed: send an idempotency key, so that a slow write can be retried.

        Raises:
            BenchError: the status is not in `expected`.
        """
        key = {"Idempotency-Key": secrets.token_hex(8)} if keyed else {}
        status, body = await self._request(self.port, call, key)
        if status not in expected:
            raise BenchError(f"{call.route} got status {status}: {body[:300]!r}")
        return msgspec.json.decode(body) if body[:1] == b"{" and len(body) < 2 << 20 else None

    async def _request(
        self, port: int, call: Call, headers: dict[str, str] | None = None
    ) -> tuple[int, bytes]:
        """Send a request, and again while the cluster is unavailable. Read one event of a watch."""
        url = URL(f"http://{HOST}:{port}{call.target}", encoded=True)
        sent = {"Content-Type": call.media, "Accept": JSON, **self.headers, **(headers or {})}
        for _ in range(ATTEMPTS):
            async with self._http.request(call.method, url, data=call.data, headers=sent) as reply:
                if reply.ok and call.route.endswith(("watch", "observe")):
                    body = (await reply.content.readany()).partition(b"\n")[0]
                else:
                    body = await reply.read()
            if reply.status != 503:
                break
            await asyncio.sleep(0.2)
        return reply.status, body

    async def together(self, calls: Iterable[Call], most: int = CONCURRENCY) -> list[Any]:
        """Send requests, `most` at a time, and return the bodies of their responses."""
        slots = asyncio.Semaphore(most)

        async def one(call: Call) -> Any:
            async with slots:
                return await self.send(call, keyed=call.method != "GET")

        return await asyncio.gather(*map(one, calls))

    @asynccontextmanager
    async def watching(self, calls: Iterable[Call], until: bytes) -> AsyncIterator[None]:
        """Keep watches open during the block, and then until each has received some bytes.

        A native watch may get `resync` instead, if a later write has replaced a very large version.
        """

        async def read(reply: aiohttp.ClientResponse) -> None:
            async with reply:
                tail = b""
                async for chunk in reply.content.iter_any():
                    tail = tail[-len(until) - len(RESYNC) :] + chunk
                    if until in tail or RESYNC in tail:
                        return
            raise BenchError(f"the watch {reply.url.path} ended early: {tail[-300:]!r}")

        readers = []
        for call in calls:
            url = URL(f"http://{HOST}:{self.port}{call.target}", encoded=True)
            reply = await self._http.request(call.method, url, data=call.data)
            readers.append(asyncio.create_task(read(reply)))
        yield
        await asyncio.gather(*readers)

    async def frame(self, requests: list[list[Any]]) -> list[int]:
        """Send one frame on a new stream, and return the statuses; fewer if the node closes it."""
        url, statuses = f"http://{HOST}:{self.port}/v1/stream", []
        async with self._http.ws_connect(url, headers=self.headers, max_msg_size=0) as socket:
            await socket.send_bytes(msgspec.msgpack.encode(requests))
            async for message in socket:
                rows = msgspec.msgpack.decode(message.data, type=list[list[msgspec.Raw]])
                statuses += [msgspec.msgpack.decode(row[1]) for row in rows]
                if len(statuses) == len(requests):
                    break
        return statuses

    def restart(self) -> None:
        """Stop and start all nodes, which empties their caches."""
        self._cluster.stop()
        for node in self._cluster.nodes:
            node.child.start()
        self.find_leader()

    def find_leader(self) -> None:
        """Send the next requests to the current leader."""
        self.port = self._cluster.settle().port

    def term(self) -> int:
        """Return the highest Raft term."""
        return self._cluster.term()

    def kill_leader(self) -> str:
        """Kill the leader and return its id. Send the next requests to its successor."""
        leader, followers = self._cluster.roles()
        leader.child.kill()

        def successors() -> list[Node]:
            views = ((node, self._cluster.view(node)) for node in followers)
            return [node for node, view in views if view is not None and view.me == view.leader]

        self.port = wait_for(successors, "a new leader")[0].port
        return leader.child.name

    def start(self, name: str) -> None:
        """Start a stopped node, and wait until it has caught up."""
        next(node.child for node in self._cluster.nodes if node.child.name == name).start()
        self.find_leader()

    def stop_follower(self) -> str:
        """Stop a follower and return its id."""
        follower = self._cluster.roles()[1][0].child
        follower.stop()
        return follower.name

    def catch_up(self, name: str) -> None:
        """Start a stopped node, and wait until it has installed the leader's snapshot."""
        child = next(node.child for node in self._cluster.nodes if node.child.name == name)
        before = child.log.stat().st_size
        child.start()
        wait_for(lambda: b"installed a snapshot" in child.log.read_bytes()[before:], "a snapshot")
        self.find_leader()
