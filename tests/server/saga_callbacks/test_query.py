"""The query of a callback URL, as the participant receives it."""

import asyncio

import pytest

from raftcoord.server.saga_callbacks.sender import AddressPolicy, HttpRequest, HttpSender
from tests.server.harness import TIMEOUT, in_loop


@pytest.mark.parametrize(
    ("given", "received"),
    [
        ("/a?next=%2Forders%2f..&at=12%3A00&sum=1+1", "/a?next=%2Forders%2f..&at=12%3A00&sum=1+1"),
        ('/a?filter={"b":[1]}&rate=5%', "/a?filter=%7B%22b%22:%5B1%5D%7D&rate=5%25"),
        ("?a=1", "/?a=1"),
        ("/a/./%62", "/a/b"),
    ],
)
@in_loop
async def test_escapes_in_the_query_are_kept(given: str, received: str) -> None:
    async def echo_target(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        target = (await reader.readuntil(b"\r\n\r\n")).split()[1]
        writer.write(b"HTTP/1.0 200 OK\r\n\r\n" + target)
        writer.close()

    sender = HttpSender(AddressPolicy(["127.0.0.1/32"]))
    async with await asyncio.start_server(echo_target, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}{given}"
        try:
            response = await sender.send(HttpRequest("GET", url, {}, b"", TIMEOUT))
        finally:
            await sender.close()
    assert response.body.decode() == received
