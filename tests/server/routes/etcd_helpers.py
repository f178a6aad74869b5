"""A client of etcd's JSON API, and functions that build its requests and read its responses."""

import asyncio
import json
from base64 import b64decode, b64encode

from tests.server.harness import TIMEOUT

ALL = {"key": b"\0", "range_end": b"\0"}


def encode(request):
    return json.dumps(request, default=lambda data: b64encode(data).decode()).encode()


class Etcd:
    """A client that sends bytes as base64, without a Content-Type."""

    def __init__(self, server, token=None):
        self.server = server
        self.headers = {"Authorization": token} if token else {}

    async def __call__(self, path, **request):
        connection = await self.server.connect()
        reply = await connection.request("POST", f"/v3/{path}", encode(request), self.headers)
        connection.close()
        return reply.json() if reply.status == 200 else (reply.status, reply.json()["code"])

    async def put(self, key, value=b"", **fields):
        return int((await self("kv/put", key=key, value=value, **fields))["header"]["revision"])

    async def keys(self, **request):
        return keys_of(await self("kv/range", **(ALL | request)))

    async def watch(self, **create):
        """Return a function that reads the next chunk, which must be one message or the end."""
        connection = await self.server.connect()
        connection.send("POST", "/v3/watch", encode({"create_request": create}), self.headers)
        reader = connection.reader
        head = await reader.readuntil(b"\r\n\r\n")
        assert b"Transfer-Encoding: chunked\r\n" in head
        assert b"Connection: close" not in head  # Patroni could not interrupt the watch

        async def message():
            async with asyncio.timeout(TIMEOUT):
                size = int(await connection.reader.readline(), 16)
                chunk = (await reader.readexactly(size + 2))[:-2]
            line = json.loads(chunk or b"{}")
            return without_headers(line.get("result", line)) if chunk else None

        return message


def keys_of(response):
    return [b64decode(entry["key"]) for entry in response.get("kvs", ())]


def without_headers(value):
    if isinstance(value, dict):
        return {key: without_headers(item) for key, item in value.items() if key != "header"}
    return [without_headers(item) for item in value] if isinstance(value, list) else value


def put(key, **fields):
    return {"request_put": {"key": key, **fields}}
