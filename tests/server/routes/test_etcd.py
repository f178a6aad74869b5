"""etcd's JSON protocol: its forms and errors, and what its clients depend on."""

import asyncio
import json
from base64 import b64decode

import pytest

from raftcoord.commands import KeyBounds
from raftcoord.errors import NoLeader
from raftcoord.server.app import build
from raftcoord.server.handling.request import Request
from raftcoord.server.routes.etcd import results, watch
from tests.server.handling.access_helpers import identity, locked_down
from tests.server.harness import in_loop, served, until
from tests.server.routes.etcd_helpers import ALL, Etcd, keys_of, put, without_headers
from tests.server.routes.keys_helpers import next_event, watching


@in_loop
async def test_the_routes_are_off_by_default():
    async with served() as server:
        app = build(server.context, revision=int, incident=str)
        response = await app.handle(Request("GET", "/version", {}))
        assert (response.status, "http.etcd_protocol" in response.value["detail"]) == (404, True)


@in_loop
async def test_responses_quote_integers_and_omit_defaults():
    async with served() as server:
        etcd = Etcd(server)
        empty = await etcd("kv/range", key=b"a")
        assert list(empty) == ["header"]
        assert all(int(text) > 0 and isinstance(text, str) for text in empty["header"].values())
        assert await etcd.put(b"a") == 2
        assert without_headers(await etcd("kv/range", key=b"a")) == {
            "count": "1",
            "kvs": [{"key": "YQ==", "create_revision": "2", "mod_revision": "2", "version": "1"}],
        }
        failing = [{"key": b"a", "target": "CREATE", "create_revision": "0"}]
        assert list(await etcd("kv/txn", compare=failing, success=[put(b"a")])) == ["header"]


@in_loop
async def test_requests_may_use_any_spelling():
    async with served() as server:
        etcd = Etcd(server)
        for key in ("-_8", "+/4="):
            await etcd.put(key, lease=None, unknown=1)
        found = await etcd("kv/range", key=b"a", rangeEnd=b"\0", sortOrder=2, limit="1")
        assert (keys_of(found), found["count"], found["more"]) == ([b"\xfb\xff"], "2", True)


@pytest.mark.parametrize(
    ("stored", "field", "shown"),
    [
        (b'{"a":\n1}', "value", {"a": 1}),
        (b"node1", "data", "bm9kZTE="),
        (b"9" * 21, "data", "OTk5" * 7),
    ],
)
@in_loop
async def test_both_interfaces_see_the_same_keys(stored, field, shown):
    async with served() as server:
        etcd = Etcd(server)
        version = await etcd.put(b"/a", stored)
        entry = (await server.get("/v1/keys//a")).json()
        assert (entry[field], entry["version"]) == (shown, version)
        await server.put("/v1/keys//a", {"value": [1, "x"]})
        assert b64decode((await etcd("kv/range", key=b"/a"))["kvs"][0]["value"]) == b'[1,"x"]'


@in_loop
async def test_ranges_sort_filter_and_read_the_past():
    async with served() as server:
        etcd = Etcd(server)
        versions = [
            await etcd.put(key, value)
            for key, value in zip((b"c", b"a", b"b"), (b"2", b"3", b"1"), strict=True)
        ]
        assert await etcd.keys(sort_target="MOD", limit=2) == [b"c", b"a"]
        assert await etcd.keys(sort_target="VALUE", sort_order="DESCEND") == [b"a", b"c", b"b"]
        assert await etcd.keys(min_mod_revision=versions[1], max_create_revision=versions[1]) == [
            b"a"
        ]
        await etcd("kv/deleterange", **ALL)
        assert await etcd.keys(revision=versions[1]) == [b"a", b"c"]
        await etcd("kv/compaction", revision=versions[2])
        assert await etcd.keys(revision=versions[2]) == [b"a", b"b", b"c"]
        for path, revision in (("kv/range", 2), ("kv/range", 99), ("kv/compaction", 2)):
            assert await etcd(path, key=b"a", revision=revision) == (400, 11)
        assert (await server.get(f"/v1/keys?version={versions[0]}")).status == 200


@in_loop
async def test_reads_in_a_transaction_see_only_its_earlier_writes():
    async with served() as server:
        etcd, read = Etcd(server), {"request_range": ALL}
        await etcd.put(b"old", b"1")
        remove = {"request_delete_range": {"key": b"old", "prev_kv": True}}
        server.node.hold()
        operations = [read, put(b"new"), {"request_txn": {"success": [read, remove]}}, read]
        running = asyncio.create_task(etcd("kv/txn", success=operations))
        later = asyncio.create_task(etcd.put(b"later"))
        await until(lambda: len(server.gateway.submissions) == 2)
        server.node.resume()
        first, _, nested, last = (await running)["responses"]
        middle, removed = nested["response_txn"]["responses"]
        seen = [keys_of(one["response_range"]) for one in (first, middle, last)]
        assert seen == [[b"old"], [b"new", b"old"], [b"new"]]
        assert removed["response_delete_range"]["prev_kvs"][0]["value"] == "MQ=="
        await later


@in_loop
async def test_a_transaction_without_writes_needs_no_entry():
    async with served() as server:
        reply = await Etcd(server)("kv/txn", success=[{"request_range": ALL}])
        assert (reply["succeeded"], server.node.applied, server.node.barriers) == (True, 0, 1)


def nested(depth):
    return {"success": [{"request_txn": nested(depth - 1)}]} if depth else {}


@pytest.mark.parametrize(
    ("path", "request_", "error"),
    [
        ("kv/put", {}, (400, 3)),
        ("kv/put", {"key": "?"}, (400, 3)),
        ("kv/put", {"key": bytes(KeyBounds.KEY_BYTES + 1)}, (400, 3)),
        ("kv/put", {"key": b"a", "value": bytes(KeyBounds.VALUE_BYTES + 1)}, (400, 3)),
        ("kv/put", {"key": b"a", "ignore_value": True}, (400, 3)),
        ("kv/put", {"key": b"a", "lease": 2**63}, (400, 3)),
        ("kv/put", {"key": b"a", "lease": -7}, (404, 5)),
        ("kv/range", {"key": b"a", "sort_order": ["UP"]}, (400, 3)),
        ("kv/txn", {"success": [put(b"a"), put(b"a")]}, (400, 3)),
        ("kv/txn", {"success": [put(b"a"), {"request_delete_range": ALL}]}, (400, 3)),
        ("kv/txn", {"success": [7]}, (400, 3)),
        ("kv/txn", dict.fromkeys(map(str, range(33)), 0), (400, 3)),
        ("kv/txn", {"unknown": [0] * 20_000}, (400, 3)),
        ("kv/txn", nested(8), (400, 3)),
        ("kv/txn", {"success": [put(b"a"), {"request_range": ALL | {"revision": 1}}]}, (501, 12)),
        ("lease/grant", {"TTL": 86_401}, (400, 11)),
        ("lease/grant", {"TTL": 5, "ID": 7}, (501, 12)),
        ("lease/revoke", {"ID": 7}, (404, 5)),
        ("auth/authenticate", {"name": "a", "password": "b"}, (400, 9)),
        ("maintenance/hash", {}, (501, 12)),
        ("kv", {}, (501, 12)),
    ],
    ids=lambda value: str(value)[:30],
)
@in_loop
async def test_errors_have_the_codes_of_etcd(path, request_, error):
    async with served() as server:
        assert await Etcd(server)(path, **request_) == error
        assert not len(server.machine.key_store.table)


@in_loop
async def test_a_cluster_that_cannot_write_is_unavailable():
    async with served() as server:
        server.node.faults.append("storage-full")
        assert await Etcd(server)("kv/put", key=b"a") == (503, 14)


@in_loop
async def test_a_node_that_cannot_read_is_unhealthy(monkeypatch):
    async def fail(query, **options):
        raise NoLeader("no leader confirmed the read")

    async with served() as server:
        assert (await server.get("/health")).json()["health"] == "true"
        monkeypatch.setattr(server.gateway, "read", fail)
        reply = await (await server.connect()).request("GET", "/health")
        assert (reply.status, reply.json()["health"]) == (503, "false")


@in_loop
async def test_the_public_member_list_has_no_peer_addresses():
    async with locked_down() as (server, _):
        members = (await Etcd(server)("cluster/member/list"))["members"]
        assert {field for member in members for field in member} == {"ID", "name", "clientURLs"}


@pytest.mark.parametrize(
    ("options", "wanted"),
    [
        ({"limit": 2}, [b"00", b"01"]),
        ({"limit": 2, "keys_only": True}, [b"00", b"01"]),
        ({"limit": 2, "sort_order": "DESCEND"}, [b"99", b"98"]),
        ({"count_only": True}, []),
    ],
)
@in_loop
async def test_a_range_counts_all_keys_but_reads_only_its_page(monkeypatch, options, wanted):
    async with served() as server:
        etcd = Etcd(server)
        filled = await etcd("kv/txn", success=[put(b"%02d" % number) for number in range(100)])
        await etcd("kv/deleterange", key=b"5", range_end=b"6")
        store, read = server.context.machine.key_store, []
        rows = store.rows

        def recorded(span, limit):
            read.extend(found := rows(span, limit))
            return found

        monkeypatch.setattr(store, "rows", recorded)
        for revision, count in ((0, "90"), (filled["header"]["revision"], "100")):
            read.clear()
            found = await etcd("kv/range", **ALL, **options, revision=revision)
            assert (keys_of(found), found["count"]) == (wanted, count)
            assert found.get("more", False) == bool(wanted)
            assert len(read) <= len(wanted) + 1


@in_loop
async def test_a_large_range_is_rejected_instead_of_cut(monkeypatch):
    monkeypatch.setattr(results, "MAX_KEYS", 2)
    async with served() as server:
        etcd = Etcd(server)
        await etcd("kv/txn", success=[put(key) for key in (b"a", b"b", b"c")])
        assert await etcd("kv/range", **ALL) == (429, 8)
        assert await etcd.keys(limit=2) == [b"a", b"b"]
        assert await etcd("kv/deleterange", **ALL, prev_kv=True) == (500, 2), "it was executed"


@in_loop
async def test_a_lease_is_a_session_that_deletes_its_keys():
    async with served() as server:
        etcd = Etcd(server)
        lease = await etcd("lease/grant", TTL=1)
        number = lease["ID"]
        session = (await server.get(f"/v1/sessions/{number}")).json()
        assert (session["ttl"], lease["TTL"]) == (2.999, "2")
        assert (await etcd("lease/timetolive", ID=number))["grantedTTL"] == "2"
        assert (await etcd("lease/grant", TTL=86_400))["TTL"] == "86400"
        await etcd.put(b"a", lease=number)
        assert (await etcd("lease/keepalive", ID=number))["result"]["TTL"] == "2"
        assert (await etcd("kv/lease/timetolive", ID=number, keys=True))["keys"] == ["YQ=="]
        assert (await etcd("lease/leases"))["leases"][0] == {"ID": number}
        server.node.advance(2_998)
        assert len(await etcd.keys()) == 1
        server.node.advance(1)
        assert await etcd.keys() == []
        assert "TTL" not in (await etcd("lease/keepalive", ID=number))["result"]
        assert (await etcd("lease/timetolive", ID=number))["TTL"] == "-1"


@in_loop
async def test_a_watch_sends_one_message_per_chunk_from_its_start_revision():
    async with served() as server:
        etcd = Etcd(server)
        version = await etcd.put(b"a", b"1")
        every = await etcd.watch(key=b"a", start_revision=version)
        deletions = await etcd.watch(key=b"a", filters=["NOPUT"], prev_kv=True, watch_id=7)
        future = await etcd.watch(**ALL, start_revision=version + 3)
        assert [await one() for one in (every, future)] == [{"created": True}] * 2
        assert await deletions() == {"created": True, "watch_id": "7"}
        assert (await every())["events"][0]["kv"]["mod_revision"] == str(version)
        await etcd.put(b"a", b"2")
        await etcd("kv/deleterange", key=b"a")
        (event,) = (await deletions())["events"]
        assert (event["type"], event["prev_kv"]["value"]) == ("DELETE", "Mg==")
        await etcd.put(b"z")
        assert [event["kv"]["key"] for event in (await future())["events"]] == ["eg=="]


@in_loop
async def test_a_large_revision_is_one_message():
    async with served() as server:
        etcd, value = Etcd(server), bytes(KeyBounds.VALUE_BYTES)
        message = await etcd.watch(**ALL)
        await message()
        await etcd(
            "kv/txn", success=[{"request_put": {"key": k, "value": value}} for k in (b"a", b"b")]
        )
        assert [b64decode(one["kv"]["value"]) for one in (await message())["events"]] == [value] * 2


@in_loop
async def test_a_native_watch_gets_json_that_was_stored_with_line_breaks():
    value = list(range(1_000))
    async with served() as server:
        watcher = await watching(server)
        await next_event(watcher)
        await Etcd(server).put(b"k", json.dumps(value, indent=1).encode())
        assert (await next_event(watcher)).data["changes"][0]["value"] == value


@pytest.mark.parametrize("by_request", [True, False])
@in_loop
async def test_a_watch_from_a_compacted_revision_is_cancelled(monkeypatch, by_request):
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY", 100 if by_request else 1)
    async with served() as server:
        etcd = Etcd(server)
        first, last = await etcd.put(b"a"), await etcd.put(b"a")
        if by_request:
            await etcd("kv/compaction", revision=last)
        message = await etcd.watch(key=b"a", start_revision=first)
        cancelled = {"canceled": True, "compact_revision": str(last)}
        assert [await message() for _ in range(3)] == [{"created": True}, cancelled, None]


@in_loop
async def test_members_and_status_name_the_same_leader():
    async with served() as server:
        etcd = Etcd(server)
        members = {one["ID"]: one for one in (await etcd("cluster/member/list"))["members"]}
        leader = members[(await etcd("maintenance/status"))["leader"]]
        assert leader["clientURLs"] == ["http://127.0.0.1:8080"]


@in_loop
async def test_a_token_has_the_permissions_of_its_identity():
    async with locked_down(simple="nobody") as (server, admin):
        user = await identity(admin, "app", "write keys /a/")
        password, anonymous = user.headers["Authorization"].split()[1], Etcd(server)
        assert await anonymous("lease/grant", TTL=5) == (400, 3)
        assert await anonymous("auth/authenticate", name="root", password=password) == (400, 3)
        assert await Etcd(server, "wrong")("kv/range", key=b"/a/") == (401, 16)
        login = await anonymous("auth/authenticate", name="app", password=password)
        etcd = Etcd(server, login["token"])
        await etcd.put(b"/a/1")
        assert await etcd.keys(key=b"/a/", range_end=b"/a0") == [b"/a/1"]
        others = (await admin("POST", "/v1/sessions", {"ttl": 60})).json()["id"]
        for path, request in (
            ("kv/range", {"key": b"/a/", "range_end": b"/a1"}),
            ("kv/range", {"key": b"/a/", "range_end": b"\0"}),
            ("kv/txn", {"compare": [{"key": b"/b"}]}),
            ("kv/txn", {"success": [put(b"/a/1")], "failure": [{"request_range": {"key": b"/b"}}]}),
            ("kv/txn", {"failure": [{"request_txn": {"success": [put(b"/a/1", lease=others)]}}]}),
            ("kv/compaction", {"revision": 2}),
            ("watch", {"create_request": {"key": b"/b"}}),
            ("lease/leases", {}),
            *((f"lease/{word}", {"ID": others}) for word in ("keepalive", "revoke", "timetolive")),
        ):
            assert await etcd(path, **request) == (403, 7), path
        message = await etcd.watch(key=b"/a/1")
        await message()
        await admin("PUT", "/v1/roles/app", {"rules": []})
        await admin("PUT", "/v1/keys//a/1", {"value": "secret"})
        assert (await message())["error"]["message"] == "etcdserver: permission denied"
        await identity(admin, "nobody", "read keys /a/")
        assert "kvs" in await anonymous("kv/range", key=b"/a/1")


@in_loop
async def test_a_lease_does_not_reveal_the_names_of_forbidden_keys():
    async with locked_down() as (_, admin):
        user = await identity(admin, "app", "read sessions")
        session = (await admin("POST", "/v1/sessions", {"ttl": 60})).json()["id"]
        await admin("PUT", "/v1/keys/secret", {"value": 1, "session": session})
        reply = await user("POST", "/v3/lease/timetolive", {"ID": session, "keys": True})
        assert (reply.status, b"secret" in reply.body) == (403, False)


@in_loop
async def test_a_watch_omits_previous_values_beyond_a_limit(monkeypatch):
    monkeypatch.setattr(watch, "PREVIOUS_BYTES", 1_500)
    async with served() as server:
        etcd = Etcd(server)
        await etcd("kv/txn", success=[put(key, value=bytes(1_000)) for key in (b"a", b"b")])
        message = await etcd.watch(**ALL, prev_kv=True)
        await message()
        await etcd("kv/deleterange", **ALL)
        assert ["prev_kv" in event for event in (await message())["events"]] == [True, False]
