"""gRPC calls: the same results and policy as the JSON routes, and the limits of a connection."""

import asyncio
import json
import sys
from random import Random
from types import SimpleNamespace

import pytest
from hyperframe.frame import GoAwayFrame

from cluster.harness.grpc_client import connected
from raftcoord.server.app import build
from raftcoord.server.flow.quotas import Quotas
from raftcoord.server.gateway import read_batcher
from raftcoord.server.grpc import calls, connection, limits, stream
from raftcoord.server.grpc.messages import decode, encode
from raftcoord.server.grpc.services import METHODS
from raftcoord.server.operations.audit.log import Audit
from raftcoord.server.routes.etcd.wire import Code
from tests.server.grpc.calls_helpers import LARGE, token_for
from tests.server.grpc.harness import ALL, create, put, serving, status, watch_count
from tests.server.harness import in_loop, served, until
from tests.server.routes.etcd_helpers import Etcd


@in_loop
async def test_both_protocols_see_the_same_keys():
    async with serving() as (server, client):
        revision = await Etcd(server).put(b"a", b"\xff")
        write = {"request_put": {"key": b"a", "value": LARGE, "prev_kv": True}}
        compare = {"key": b"a", "target": 2, "mod_revision": revision}
        done = await client("Txn", compare=[compare], success=[write, {"request_range": ALL}])
        written, read = done["responses"]
        assert decode("KeyValue", written["response_put"]["prev_kv"])["value"] == b"\xff"
        assert decode("KeyValue", *read["response_range"]["kvs"])["value"] == LARGE
        assert (await client("DeleteRange", **ALL))["deleted"] == 1
        assert await Etcd(server).keys() == []


@pytest.mark.parametrize(
    ("method", "data", "code"),
    [
        ("/etcdserverpb.Maintenance/Hash", bytes(5), Code.UNIMPLEMENTED),
        ("Put", b"", Code.INVALID_ARGUMENT),
        ("Put", bytes(5), Code.INVALID_ARGUMENT),
        ("Status", bytes(3), Code.INVALID_ARGUMENT),
        ("Put", b"\0\0\0\0\x09\x0a\x01a", Code.INVALID_ARGUMENT),
        ("Put", b"\0\0\0\0\x03\x0a\x7fa", Code.INVALID_ARGUMENT),
        ("Put", b"\1\0\0\0\0", Code.UNIMPLEMENTED),
        ("Put", (2 << 20).to_bytes(5) + LARGE, Code.RESOURCE_EXHAUSTED),
        ("Txn", (200_000).to_bytes(5) + b"\x12\0" * 100_000, Code.INVALID_ARGUMENT),
        ("LeaseRevoke", (11).to_bytes(5) + encode("Lease", {"ID": -7}), Code.NOT_FOUND),
    ],
    ids=lambda value: str(value)[:30],
)
@in_loop
async def test_invalid_call_fails_alone(method, data, code):
    async with serving() as (_, client):
        call = client.open(method)
        await call.write(data, end=True)
        assert (await status(call.receive_encoded()))[0] == code
        assert await put(client, b"a")


@in_loop
async def test_keepalives_of_a_stream_run_concurrently_and_outlast_an_ended_lease():
    async with serving() as (server, client):
        leases = [(await client("LeaseGrant", TTL=60))["ID"] for _ in range(100)]
        await client("LeaseRevoke", ID=leases[0])
        before, call = server.machine.revision, client.open("LeaseKeepAlive")
        for lease in leases:
            await call.send({"ID": lease}, end=lease == leases[-1])
        responses = [await call.receive() for _ in leases]
        assert {one["ID"] for one in responses if "TTL" in one} == set(leases[1:])
        assert await status(call.receive()) == (Code.OK, "")
        assert server.machine.revision - before < len(leases) / 2


@in_loop
async def test_every_method_needs_a_credential():
    async with serving() as (server, client):
        await token_for(server)
        for path, method in METHODS.items():
            if method.path not in ("auth/authenticate", "cluster/member/list"):
                message = {"progress_request": {}} if method.path == "watch" else {}
                _, text = await status(client(path, **message))
                assert text == "etcdserver: user name is empty", path


@in_loop
async def test_rules_audit_metrics_and_quotas_apply():
    async with serving() as (server, anonymous):
        admin, password = await token_for(server, "write keys app/")
        token = (await anonymous("Authenticate", name="app", password=password))["token"]
        lines = []
        object.__setattr__(server.context, "audit", Audit(SimpleNamespace(add=lines.append)))
        async with connected(server.port, token=token) as client:
            await put(client, b"app/a")
            assert (await status(put(client, b"other")))[0] == Code.PERMISSION_DENIED
            assert [json.loads(line)["resource"] for line in lines] == [["keys/other"]]
            for method in ("Lock", "Campaign", "Leader", "Observe"):
                assert (await status(client(method, name=b"other")))[0] == Code.PERMISSION_DENIED
            assert len(lines) == 5
            object.__setattr__(server.context, "audit", None)
            assert b"/v3/kv/put" in (await admin("GET", "/metrics")).body
            object.__setattr__(server.context, "quotas", Quotas(1, 1, lambda: 0.0))
            await put(client, b"app/a")
            assert (await status(put(client, b"app/a")))[0] == Code.RESOURCE_EXHAUSTED


@pytest.mark.parametrize("authority", ["upstream", "http://n1.example:8080"])
@in_loop
async def test_program_may_use_any_host_name(authority):
    async with served() as server, connected(server.port, **{":authority": authority}) as client:
        assert await put(client, b"a")


@pytest.mark.parametrize(
    ("headers", "remedy"),
    [
        ({":authority": "rebound.example", "origin": "http://rebound.example"}, "http.hosts"),
        ({"origin": "http://rebound.example"}, "rebound.example"),
        ({"content-type": "application/json"}, "HTTP/1.1"),
    ],
)
@in_loop
async def test_foreign_request_is_rejected(headers, remedy):
    async with served() as server, connected(server.port, **headers) as client:
        assert remedy in (await status(put(client, b"a")))[1]


@in_loop
async def test_node_without_a_leader_uses_the_text_of_etcd(monkeypatch):
    monkeypatch.setattr(read_batcher, "READ_TIMEOUT", 0.01)
    async with serving() as (server, client):
        server.set_leading(leads=False)
        assert await status(client("Range", key=b"a")) == (
            Code.UNAVAILABLE,
            "etcdserver: no leader",
        )


@in_loop
async def test_preface_may_arrive_in_pieces():
    async with serving() as (server, client):
        for byte in client.h2.data_to_send(24):
            client.transport.write(bytes([byte]))
            await server.get("/livez")  # the server has read the byte by then
        assert await put(client, b"a")


@pytest.mark.parametrize(("enabled", "remedy"), [(True, "extra `grpc`"), (False, "etcd_protocol")])
@in_loop
async def test_node_without_grpc_names_the_remedy(monkeypatch, caplog, enabled, remedy):
    async with serving() as (server, client):
        monkeypatch.setitem(sys.modules, connection.__name__, None)
        other = build(server.context, revision=int, incident=str, etcd_protocol=enabled)
        server.http_server.app.http2 = other.http2
        assert remedy in (await status(put(client, b"a")))[1]
        assert remedy in caplog.text


@pytest.mark.parametrize("seed", range(3))
@in_loop
async def test_damaged_input_causes_no_internal_error(caplog, seed):
    random = Random(seed)
    async with serving() as (server, other):
        for _ in range(100):
            async with connected(server.port) as client:
                for method in random.sample(sorted(METHODS), 3):
                    message = b"\x0a\x03\x0a\x01a" + random.randbytes(random.choice((0, 2)))
                    data = len(message).to_bytes(5) + message
                    client.h2.send_data(client.open(method).number, data, random.random() < 0.5)
                damaged = bytearray(client.h2.data_to_send())
                damaged[random.randrange(len(damaged))] ^= 1 << random.randrange(8)
                client.data_received = lambda data: None
                client.transport.write(damaged)
                assert await put(other, b"b")
        await until(lambda: server.open_connections == 1 and not server.active_requests)
    assert not [record for record in caplog.records if record.exc_info]


def reset_calls(client):
    for _ in range(11):
        client.h2.reset_stream(client.open("Put").number)


def change_settings(client):
    for _ in range(2 * connection.MAX_SETTINGS + 1):
        client.h2.update_settings({})


def open_calls(client):
    for _ in range(connection.MAX_STREAMS + connection.SCAN_INTERVAL):
        client.open("LeaseKeepAlive")


def begin_large_frame(client):
    client.flush()
    client.transport.write(b"\xff\xff\xff\1\0\0\0\0\1" + bytes(34_000))


def send_large_header(client):
    client.h2.config.validate_outbound_headers = False
    client.h2.send_headers(1, [("padding", "0" * connection.MAX_HEADER_BYTES)])


@pytest.mark.parametrize(
    ("exceed", "reason"),
    [
        (reset_calls, "5 cancelled calls"),
        (change_settings, "SETTINGS"),
        (open_calls, "100"),
        (begin_large_frame, str(connection.MAX_HEADER_BYTES)),
        (send_large_header, str(connection.MAX_HEADER_BYTES)),
    ],
)
@in_loop
async def test_excess_ends_only_its_connection(monkeypatch, exceed, reason):
    monkeypatch.setattr(connection, "MAX_RESETS", 5)
    monkeypatch.setattr(connection, "MAX_STREAMS", 100)
    async with serving() as (server, other), connected(server.port) as client:
        exceed(client)
        client.flush()
        assert reason in await client.goaway
        assert await put(other, b"a")
        await until(lambda: server.open_connections == 1 and not server.active_requests)


@in_loop
async def test_older_calls_may_be_cancelled_at_once(monkeypatch):
    monkeypatch.setattr(connection, "MAX_RESETS", 1)
    async with serving() as (_, client):
        streams = [client.open("Watch") for _ in range(5)]
        await put(client, b"a")
        loop = asyncio.get_running_loop()
        monkeypatch.setattr(loop, "time", lambda now=loop.time: now() + connection.NEW_FOR)
        for call in streams:
            call.cancel()
        assert await put(client, b"a")


@in_loop
async def test_each_kind_of_long_call_has_its_own_limit(monkeypatch):
    monkeypatch.setattr(limits, "LONG_CALLS", dict.fromkeys(limits.LONG_CALLS, 1))
    async with serving() as (_, client):
        await create(client.open("Watch"), key=b"a")
        renewals = client.open("LeaseKeepAlive")
        await renewals.send({"ID": 1})
        assert await renewals.receive()
        for method, kind in (("Lock", limits.WAITS), ("LeaseKeepAlive", limits.RENEWALS)):
            code, text = await status(client(method))
            assert (code, f"1 {kind}" in text) == (Code.RESOURCE_EXHAUSTED, True)
        assert await client("Unlock", key=b"a")


@in_loop
async def test_streams_for_short_calls_do_not_depend_on_the_long_ones():
    async with serving() as (server, client):
        renewals = []

        async def check_free_streams():
            client.flush()
            await until(lambda: server.active_requests == len(renewals))
            await put(client, b"a")
            free = client.h2.remote_settings.max_concurrent_streams - len(renewals)
            assert abs(free - limits.SHORT_CALLS) < limits.STEP

        for _ in range(4):
            renewals += [client.open("LeaseKeepAlive") for _ in range(300)]
            await check_free_streams()
        while renewals:
            await renewals.pop().write(b"", end=True)
        await check_free_streams()


@in_loop
async def test_more_large_messages_than_places_take_turns():
    async with serving() as (_, client):
        puts = [put(client, b"a", LARGE) for _ in range(3 * connection.LARGE_MESSAGES)]
        assert len(set(await asyncio.gather(*puts))) == len(puts)


@in_loop
async def test_unread_responses_are_bounded(monkeypatch):
    monkeypatch.setattr(stream, "MAX_UNSENT", 100_000)
    async with serving() as (server, client):
        await put(client, b"a", LARGE)
        unread = await client.start("Range", ALL)
        await until(lambda: unread.unread)
        assert "100000" in (await status(client("Range", **ALL)))[1]
        assert await client("Range", **ALL, keys_only=True)
        unread.cancel()
        await until(lambda: not server.active_requests)
        assert await client("Range", **ALL)


@in_loop
async def test_silent_calls_time_out(monkeypatch):
    async with serving() as (_, client):
        await put(client, b"a", LARGE)
        monkeypatch.setattr(stream, "SLOW_READER_TIMEOUT", 0.01)
        unread = await client.start("Range", ALL)
        await until(lambda: unread.status)
        assert unread.status.args[0] == Code.UNAVAILABLE
        monkeypatch.setattr(calls, "BODY_TIMEOUT", 0.01)
        assert "did not arrive" in (await status(client.open("Put").receive()))[1]


@in_loop
async def test_client_that_reads_no_socket_is_disconnected(monkeypatch):
    monkeypatch.setattr(connection, "SLOW_READER_TIMEOUT", 0.01)
    async with serving() as (server, client):
        await put(client, b"a", LARGE)
        client.transport.pause_reading()
        for _ in range(limits.SHORT_CALLS - 1):
            await client.start("Range", ALL)
        await until(lambda: not server.open_connections and not server.active_requests)


@in_loop
async def test_idle_timeout_spares_an_open_stream(monkeypatch):
    async with serving() as (server, client), connected(server.port) as idle:
        await create(client.open("Watch"), key=b"a")
        await put(idle, b"b")
        await until(lambda: server.active_requests == 1)
        loop = asyncio.get_running_loop()
        monkeypatch.setattr(loop, "time", lambda now=loop.time: now() + connection.KEEP_ALIVE + 1)
        assert await idle.goaway == ""
        assert await client("Status")


@in_loop
async def test_call_outlasts_the_goaway_of_its_client():
    async with serving() as (_, client):
        call = await client.start("Put", {"key": b"a"})
        client.transport.write(GoAwayFrame().serialize())
        assert await call.receive()


@in_loop
async def test_connection_beyond_the_limit_is_told_why():
    async with serving(connections=1) as (server, first), connected(server.port) as second:
        await put(first, b"a")
        code, text = await status(put(second, b"a"))
        assert (code, "limits.connections" in text) == (Code.UNAVAILABLE, True)
        assert await second.goaway == ""


@in_loop
async def test_stopping_node_ends_its_streams_as_unavailable():
    async with serving() as (server, client):
        renewals, watches = client.open("LeaseKeepAlive"), client.open("Watch")
        await create(watches, key=b"a")
        server.gateway.close()
        server.http_server.pre_shutdown()
        for call in (renewals, watches):
            assert (await status(call.receive()))[0] == Code.UNAVAILABLE
            assert client.h2.has_shutdown_notice
        assert await client.goaway == ""
        assert not watch_count(server)
