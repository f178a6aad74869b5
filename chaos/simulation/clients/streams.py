"""The client library's `/v1/stream` connections on the simulated network.

All agents of a host share one multiplexed connection per node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, cast

import aiohttp
import msgspec
from aiohttp.client_proto import ResponseHandler

from chaos.simulation.clients.direct import LISTEN, MANY_REVISIONS
from chaos.simulation.runtime.network import ADDRESS
from chaos.workloads.driver.requests import Request
from chaos.workloads.driver.responses import ObservedResult, listened, parse_response
from raftcoord.client.transport.stream import NoResponse, Response, Stream

if TYPE_CHECKING:
    from chaos.simulation.runtime.loop import VirtualLoop

_from_json = msgspec.json.Decoder().decode
_to_json = msgspec.json.Encoder().encode


class Connector(aiohttp.BaseConnector):
    """aiohttp connector for the simulated network."""

    async def _create_connection(
        self, req: aiohttp.ClientRequest, traces: Any, timeout: aiohttp.ClientTimeout
    ) -> ResponseHandler:
        loop = cast("VirtualLoop", self._loop)
        _, protocol = await loop.create_connection(self._factory, port=req.url.port)
        return protocol


class Streams:
    """The stream connections of one host.

    Args:
        ports: node → its HTTP port.
        credential: sent when a connection is opened.
    """

    def __init__(self, ports: Mapping[str, int], credential: str | None = None) -> None:
        self._ports = ports
        self._headers = {} if credential is None else {"Authorization": f"Bearer {credential}"}
        self._http: aiohttp.ClientSession | None = None
        self._open: dict[str, Stream] = {}
        self._connecting = {node: asyncio.Lock() for node in ports}
        self._users = 0

    def join(self) -> None:
        """Register an agent as a user."""
        self._users += 1

    def leave(self) -> None:
        """Unregister an agent; the last one closes the connections."""
        self._users -= 1
        if not self._users:
            for stream in self._open.values():
                asyncio.get_running_loop().create_task(stream.close())

    async def ask(
        self,
        node: str,
        request: Request,
        timeout: float,
        limited: Callable[[asyncio.Timeout], None],
    ) -> ObservedResult:
        """Send a request to a node.

        Args:
            timeout: seconds allowed for connecting, and again for the response.
            limited: receives the response's timeout, so that the caller can cancel the wait.
        """
        try:
            async with asyncio.timeout(timeout):
                stream = await self._connect(node)
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            return ObservedResult("never-sent", why=f"no connection: {error}")
        body = _from_json(request.body) if request.body else None
        headers = {
            name: text
            for name, text in request.headers.items()
            if name != "Content-Type" and self._headers.get(name) != text
        }
        try:
            if request.path.startswith("/v1/watch"):
                return await _listen(stream, request)
            if request.listen:
                return await _collect(stream, request)
            async with asyncio.timeout(timeout) as limit:
                limited(limit)
                answer = await stream.request(request.method, request.path, body, headers)
        except TimeoutError:
            return ObservedResult("unknown", why=f"no answer within {timeout:.3f} s")
        except NoResponse as over:
            return ObservedResult("unknown" if over.sent else "never-sent", why=str(over))
        return parse_response(answer.status, str(answer.revision), _to_json(answer.value))

    async def _connect(self, node: str) -> Stream:
        async with self._connecting[node]:
            stream = self._open.get(node)
            if stream is None or not stream.is_open:
                if self._http is None:
                    self._http = aiohttp.ClientSession(
                        connector=Connector(force_close=True), headers=self._headers
                    )
                url = f"http://{ADDRESS}:{self._ports[node]}"
                stream = self._open[node] = await Stream.open(self._http, url)
            return stream


async def _collect(stream: Stream, request: Request) -> ObservedResult:
    """Collect the unchanged messages of a watch for `request.listen` seconds."""
    parts: list[Response] = []
    with suppress(TimeoutError, NoResponse):
        async with asyncio.timeout(request.listen):
            answer = await stream.request(
                request.method, request.path, None, request.conditions, on_partial=parts.append
            )
        if not parts:
            return parse_response(answer.status, str(answer.revision), _to_json(answer.value))
    return listened([part.value for part in parts])


async def _listen(stream: Stream, request: Request) -> ObservedResult:
    """Collect the events of a watch for `LISTEN` seconds, as the direct protocol does."""
    since = seen = 0
    events: list[Any] = []

    def on_event(answer: Response) -> None:
        nonlocal since, seen
        place, data = answer.value["id"], answer.value["data"]
        seen = int(place.rpartition(":")[2])
        if answer.value["event"] == "resync":
            since, events[:] = seen, []
        elif data is not None:
            events.append(data)
        else:
            since = since or seen

    try:
        async with asyncio.timeout(LISTEN):
            answer = await stream.request(request.method, request.path, on_partial=on_event)
    except TimeoutError:
        if not seen:
            return ObservedResult("unknown", why=f"no answer within {LISTEN} s")
    else:
        if not seen:
            return parse_response(answer.status, str(answer.revision), _to_json(answer.value))
    value = {"since": since, "seen": seen, "told": events}
    return parse_response(200, str(MANY_REVISIONS), _to_json(value))
