"""A minimal lock server for testing the benchmark. Tests can make it respond wrongly."""

from __future__ import annotations

import asyncio
import json
import re
from collections import Counter
from collections.abc import Callable

Answer = bytes | None
Misbehave = Callable[[str, int], Answer]
"""Override of the response, given the path and the request number. None keeps the correct one."""

HANG_UP = b""
SILENCE = b"silence"


def response(status: int, body: object, *, head: str = "") -> bytes:
    content = json.dumps(body).encode()
    return (
        f"HTTP/1.1 {status} Said\r\n{head}Content-Length: {len(content)}\r\n\r\n".encode() + content
    )


class LockServer:
    """Server that grants locks with increasing tokens, and responds 409 to a wrong release."""

    def __init__(self, misbehave: Misbehave | None = None) -> None:
        self.requests: Counter[str] = Counter()
        self.held: dict[str, int] = {}
        self.heads: list[str] = []
        self.connections = 0
        self.port = 0
        self._misbehave = misbehave or (lambda path, number: None)
        self._token = 0
        self._server: asyncio.Server | None = None

    async def __aenter__(self) -> LockServer:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", self.port)
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *error: object) -> None:
        assert self._server is not None
        self._server.close()

    def response(self, path: str, body: bytes) -> bytes:
        wrong = self._misbehave(path, sum(self.requests.values()))
        kind = path.rpartition("/")[2]
        self.requests[kind] += 1
        if wrong is not None:
            return wrong
        name = path.split("/")[3]
        asked = json.loads(body)
        if kind == "acquire":
            self._token += 1
            self.held[name] = self._token
            return response(200, {"token": self._token, "holder": {"owner": asked["owner"]}})
        if self.held.get(name) != asked["token"] or asked["owner"] != name:
            return response(409, {"type": "not-holder"})
        del self.held[name]
        return response(200, {"released": True})

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        try:
            while True:
                head = (await reader.readuntil(b"\r\n\r\n")).decode()
                self.heads.append(head)
                path = head.split(" ")[1]
                length = re.search(r"content-length: (\d+)", head.lower())
                body = await reader.readexactly(int(length[1])) if length else b""
                said = self.response(path, body)
                if said == HANG_UP:
                    return
                if said != SILENCE:
                    writer.write(said)
        except (asyncio.IncompleteReadError, ConnectionError):
            pass  # the client disconnected
        finally:
            writer.close()
