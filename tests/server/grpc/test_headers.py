"""Header blocks of gRPC calls: cached responses, and checked requests."""

import pytest
from h2.settings import SettingCodes

from cluster.harness.grpc_client import connected
from raftcoord.server.grpc.connection import _header_block
from tests.server.grpc.harness import put, serving, status
from tests.server.harness import in_loop, served


@in_loop
async def test_response_headers_are_encoded_once():
    async with serving() as (_, client):
        await put(client, b"a")
        before = _header_block.cache_info()
        await put(client, b"b")
        after = _header_block.cache_info()
        assert (after.hits - before.hits, after.misses - before.misses) == (2, 0)


@in_loop
async def test_response_confirms_a_smaller_header_table():
    async with serving() as (_, client):
        await put(client, b"a")
        client.h2.update_settings({SettingCodes.HEADER_TABLE_SIZE: 0})
        await put(client, b"b")
        assert client.h2.decoder.header_table_size == 0


@pytest.mark.parametrize("header", [("Upper", "x"), ("a", "b\r\nc"), ("connection", "close")])
@in_loop
async def test_malformed_request_headers_are_rejected(header):
    async with served() as server, connected(server.port, **dict([header])) as client:
        client.h2.config.validate_outbound_headers = False
        client.h2.config.normalize_outbound_headers = False
        await status(put(client, b"a"))
        assert server.machine.key_store.get(b"a") is None
