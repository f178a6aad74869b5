"""/v1/keys: values, conditions, lists, commits, watches and permissions."""

import asyncio
import json
import math
from random import Random
from unittest.mock import patch

import msgspec
import pytest

from raftcoord import commands as c
from raftcoord.commands import KeyBounds, bounds
from raftcoord.errors import Malformed
from raftcoord.server.gateway import read_batcher
from raftcoord.server.gateway.watches import keys as key_watches
from raftcoord.server.routes.keys import values
from tests.machine.helpers import copy_of
from tests.server.handling.access_helpers import identity, locked_down
from tests.server.harness import TIMEOUT, in_loop, served
from tests.server.routes.keys_helpers import changed_keys, next_event, put, watching

MSGPACK = {"Content-Type": "application/msgpack"}


async def commit(server, *operations, **fields):
    return await server.post("/v1/keys:commit", {"operations": operations, **fields})


async def listed(server, query=""):
    return [entry["key"] for entry in (await server.get(f"/v1/keys?{query}")).json()["keys"]]


DEEPEST = json.loads('[0, {"a": ' * 8 + '"\\\\"' + '}, "\\"[[{"]' * 8)


@pytest.mark.parametrize(
    "value",
    [None, False, 0, 1.0, 2**63, "", "ü\n", [], DEEPEST, pytest.param(["ü\n"] * 999, id="large")],
    ids=ascii,
)
@in_loop
async def test_any_json_value_comes_back_in_both_formats(value):
    async with served() as server:
        await put(server, "k", value)
        as_json = (await server.get("/v1/keys/k")).json()
        as_msgpack = (await server.get("/v1/keys/k", {"Accept": "application/msgpack"})).msgpack()
        assert repr(as_json["value"]) == repr(as_msgpack["value"]) == repr(value)


@in_loop
async def test_binary_data_stays_binary_even_if_it_looks_like_json():
    async with served() as server:
        await server.request("PUT", "/v1/keys/k", msgspec.msgpack.encode({"data": b"123"}), MSGPACK)
        entry = (await server.get("/v1/keys/k")).json()
        assert (entry["data"], "value" in entry) == ("MTIz", False)


@pytest.mark.parametrize("value", [b"", [math.nan], {1: 2}, {(1,): 2}, msgspec.msgpack.Ext(1, b"")])
@in_loop
async def test_a_value_that_only_msgpack_has_is_rejected(value):
    async with served() as server:
        body = msgspec.msgpack.encode({"value": value})
        assert (await server.request("PUT", "/v1/keys/k", body, MSGPACK)).json()["field"] == "value"


@pytest.mark.parametrize(
    "head", [b"\xdc\0\0", b"\xdd\0\0\0\0", b"\xde\0\0", b"\xdf\0\0\0\0", b"\x90", b"\x80"]
)
def test_each_form_of_a_container_is_counted_before_the_value_is_built(head):
    count = values.MAX_CONTAINERS + 1
    sent = msgspec.Raw(b"\xdd" + count.to_bytes(4) + head * count)
    with patch.object(values, "_from_msgpack") as build, pytest.raises(Malformed, match="arrays"):
        values.ValueParser(msgpack=True).parse(sent, None)
    build.assert_not_called()


def test_a_large_value_with_few_containers_is_not_walked_in_python():
    sent = msgspec.Raw(msgspec.msgpack.encode([{"note": "x" * 100}] * 1_000))
    with patch.object(values, "unpackb") as walk:
        values.ValueParser(msgpack=True).parse(sent, None)
    walk.assert_not_called()


@pytest.mark.parametrize("seed", range(5))
def test_brackets_in_strings_do_not_count_as_nesting(seed):
    random = Random(seed)

    def text():
        return "".join(random.choices('[]{}"\\x', k=random.randrange(4)))

    value = text()
    for _ in range(bounds.META_DEPTH):
        value = random.choice([[text(), value, text()], {text(): value}])
    assert values.ValueParser().is_json(msgspec.json.encode(value))
    assert not values.ValueParser().is_json(msgspec.json.encode([text(), value]))


@pytest.mark.parametrize("container", [[], {}])
@in_loop
async def test_containers_in_msgpack_are_counted_before_the_value_is_built(container):
    async with served() as server:
        body = msgspec.msgpack.encode({"value": [container] * 200_000})
        error = (await server.request("PUT", "/v1/keys/k", body, MSGPACK)).json()
        assert "50000 arrays" in error["detail"]  # and not the size, which only the built value has
        body = msgspec.msgpack.encode({"value": [container] * 40_000 + [0] * 40_000})
        assert (await server.request("PUT", "/v1/keys/k", body, MSGPACK)).status == 200


@in_loop
async def test_slashes_in_a_key_may_be_raw_or_escaped():
    async with served() as server:
        assert (await put(server, "/a/b%20c/")).json()["key"] == "/a/b c/"
        assert (await server.get("/v1/keys/%2Fa%2Fb%20c%2F")).status == 200
        assert (await server.delete("/v1/keys//a/b%20c/")).json()["deleted"] is True
        assert (await server.delete("/v1/keys//a/b%20c/")).json()["deleted"] is False
        assert (await server.get("/v1/keys//a/b%20c/")).json()["type"] == "unknown-key"


@pytest.mark.parametrize(
    ("header", "tags", "if_present", "if_absent"),
    [
        ("If-Match", '"2"', 200, 412),
        ("If-Match", '"9", "2+msgpack"', 200, 412),
        ("If-Match", '"1"', 412, 412),
        ("If-Match", '"0"', 412, 412),
        ("If-Match", 'W/"2"', 412, 412),
        ("If-Match", "*", 200, 412),
        ("If-None-Match", "*", 412, 200),
        ("If-None-Match", '"2"', 412, 200),
        ("If-None-Match", '"1"', 200, 200),
    ],
)
@pytest.mark.parametrize("method", ["PUT", "DELETE"])
@in_loop
async def test_conditional_writes(method, header, tags, if_present, if_absent):
    async with served() as server:
        assert (await put(server, "present")).headers["etag"] == '"2"'
        body = {"value": 1} if method == "PUT" else None
        for key, status in (("present", if_present), ("absent", if_absent)):
            before = server.machine.key_store.version
            reply = await server.request(method, f"/v1/keys/{key}", body, {header: tags})
            assert reply.status == status
            assert status == 200 or server.machine.key_store.version == before


@in_loop
async def test_conditional_reads():
    async with served() as server:
        tag = (await put(server, "k")).headers["etag"]
        assert (await server.get("/v1/keys/k", {"If-None-Match": tag})).status == 304
        await put(server, "k")
        assert (await server.get("/v1/keys/k", {"If-None-Match": tag})).status == 200
        assert (await server.get("/v1/keys/k", {"If-Match": tag})).status == 412


@in_loop
async def test_a_retry_repeats_the_first_outcome():
    async with served() as server:
        add, key = {"operations": [{"op": "add", "key": "n"}]}, {"Idempotency-Key": "1"}
        first = await server.request("POST", "/v1/keys:commit", add, key)
        create = {"If-None-Match": "*", "Idempotency-Key": "2"}
        assert (await put(server, "n", headers=create)).status == 412
        await server.delete("/v1/keys/n")
        assert (await server.request("POST", "/v1/keys:commit", add, key)).body == first.body
        assert (await put(server, "n", headers=create)).status == 412
        assert await listed(server) == []


@in_loop
async def test_a_commit_has_one_result_per_operation_or_names_its_failed_condition():
    async with served() as server:
        version = (await put(server, "a/1")).json()["version"]
        operations = (
            {"op": "put", "key": "a/2", "value": None},
            {"op": "add", "key": "n", "amount": -3},
            {"op": "delete_prefix", "prefix": "a/", "limit": 1},
            {"op": "delete", "key": "none"},
        )
        conditions = [{"key": "a/1", "version": version}, {"key": "n", "exists": False}]
        done = (await commit(server, *operations, conditions=conditions)).json()
        assert done["results"] == [{}, {"value": -3}, {"deleted": 1}, {"deleted": 0}]
        assert (done["version"], done["more"]) == (version + 1, True)
        conditions[0] = {"key": "a/2", "exists": True}
        failed = (await commit(server, *operations, conditions=conditions)).json()
        assert (failed["status"], failed["name"], failed["condition"]) == (412, "n", 1)


@in_loop
async def test_guards_and_lifetimes_of_a_put():
    async with served() as server:
        session = (await server.post("/v1/sessions", {"ttl": 60})).json()["id"]
        guards = [
            {"lock": "job", "token": (await server.acquire("job", "w", ttl=5)).json()["token"]}
        ]
        await put(server, "k", guards=guards, session=session, ttl=20)
        server.node.advance(5_000)
        assert (await put(server, "k", 1, guards=guards)).json()["type"] == "guard-failed"
        entry = (await server.get("/v1/keys/k")).json()
        assert (entry["value"], entry["session"], entry["expires_in"]) == (0, session, 15)


@in_loop
async def test_all_pages_at_a_version_show_the_same_moment():
    async with served() as server:
        for key in ("a", "a/1", "a/2", "a/3", "a0"):
            await put(server, key, "old")
        first = (await server.get("/v1/keys?prefix=a/&limit=1")).json()
        await server.delete("/v1/keys/a/2")
        for key in ("a/3", *(f"a/1{number}" for number in range(20))):
            await put(server, key, "new")
        query = f"prefix=a/&limit=2&after={first['next']}&version={first['version']}"
        rest = (await server.get(f"/v1/keys?{query}")).json()
        found = {entry["key"]: entry["value"] for entry in first["keys"] + rest["keys"]}
        assert (found, rest["next"]) == ({"a/1": "old", "a/2": "old", "a/3": "old"}, None)
        assert (await server.get("/v1/keys?version=99")).json()["type"] == "unknown-version"


@in_loop
async def test_a_page_of_large_values_ends_early_unless_it_has_only_sizes():
    async with served() as server:
        for key in "abcde":
            await put(server, key, "x" * (KeyBounds.VALUE_BYTES - 2))
        assert await listed(server) == ["a", "b", "c"]
        sizes = (await server.get("/v1/keys?values=false")).json()["keys"]
        assert [entry["size"] for entry in sizes] == [KeyBounds.VALUE_BYTES] * 5


@in_loop
async def test_keys_that_are_not_text_are_hidden():
    async with served() as server:
        watcher = await watching(server)
        names = (b"a", *(b"b\xff%d" % number for number in range(9)), b"c")
        await server.gateway.submit(c.CommitKeys(tuple(c.PutKey(name, b"") for name in names)))
        assert await listed(server, "limit=2") == ["a", "c"]
        await watcher.next()
        assert await changed_keys(watcher) == ["a", "c"]


@pytest.mark.parametrize(
    ("method", "target", "body", "field"),
    [
        ("PUT", "/k", {}, "value"),
        ("PUT", "/k", {"value": 1, "data": ""}, "value"),
        ("PUT", "/k", {"value": "x" * KeyBounds.VALUE_BYTES}, "value"),
        ("PUT", "/k", {"value": [0] * 300_000}, "value"),
        ("PUT", "/k", {"value": 2**64}, "value"),
        ("PUT", "/k", {"value": [[]] * 50_000}, "value"),
        ("PUT", "/k", {"value": json.loads("[" * 17 + "]" * 17)}, "value"),
        ("PUT", "/k", {"data": "A" * 400_000}, "data"),
        ("PUT", "/k", {"data": "not base64"}, "data"),
        ("PUT", "/k", {"value": 1, "ttl": 0}, "ttl"),
        ("PUT", "/k", {"value": 1, "session": 0}, "session"),
        ("PUT", "/k", {"value": 1, "guards": [{"lock": "a"}]}, "guards"),
        ("PUT", "/", {"value": 1}, "key"),
        ("PUT", "/line%0A", {"value": 1}, "key"),
        ("PUT", "/" + "%C3%BC" * 513, {"value": 1}, "key"),
        ("DELETE", "/k", {"guards": [{"lock": "a", "token": 1}]}, "guards"),
        ("GET", "?values=no", None, "values"),
        ("POST", ":commit", {"operations": []}, "operations"),
        ("POST", ":commit", {"operations": [{"op": "delete", "key": "k"}] * 129}, "operations"),
        ("POST", ":commit", {"operations": [{"op": "set", "key": "k"}]}, "operations[0].op"),
        (
            "POST",
            ":commit",
            {"operations": [{"op": "add", "key": "k", "amount": 2**63}]},
            "operations.amount",
        ),
        (
            "POST",
            ":commit",
            {"operations": [{"op": "add", "key": "k"}], "conditions": [{"key": "k"}]},
            "conditions",
        ),
    ],
    ids=lambda value: str(value)[:30],
)
@in_loop
async def test_bad_input_is_named(method, target, body, field):
    async with served() as server:
        problem = (await server.request(method, f"/v1/keys{target}", body)).json()
        assert (problem["type"], problem["field"]) == ("malformed", field)
        assert server.node.applied == 0


@in_loop
async def test_a_watch_delivers_each_commit_once_and_resumes():
    async with served() as server:
        watcher = await watching(server, "prefix=a/")
        assert [(await watcher.next()).kind for _ in range(2)] == ["start", "current"]
        await put(server, "a")
        await commit(server, {"op": "add", "key": "a/n"}, {"op": "delete_prefix", "prefix": "a"})
        message = await next_event(watcher)
        assert message.data["changes"] == [
            {"key": "a/n", "value": 1, "version": 3, "created": 3},
            {"key": "a/n", "version": 3, "deleted": True},
        ]
        await put(server, "a/missed")
        resumed = await watching(server, "prefix=a/&since=0", **{"Last-Event-ID": message.id})
        assert [(await resumed.next()).kind for _ in range(3)] == ["start", "", "current"]
        assert await changed_keys(watcher) == ["a/missed"]


@in_loop
async def test_an_idle_watch_outlasts_the_history(monkeypatch):
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY", 2)
    async with served() as server:
        watcher = await watching(server, "prefix=quiet")
        await watcher.next(), await watcher.next()
        for _ in range(5):
            await put(server, "busy")
        await put(server, "quiet")
        assert await changed_keys(watcher) == ["quiet"]


@pytest.mark.parametrize("turns", range(5))
@in_loop
async def test_a_change_at_the_moment_of_a_timeout_is_not_lost(turns):
    async with served() as server:
        watch = server.gateway.watches.of_keys.open(c.Span.of_prefix(b""), 1, "")
        waiting = asyncio.create_task(watch.next(0))
        for _ in range(turns):
            await asyncio.sleep(0)
        put_one = c.CommitKeys((c.PutKey(b"k", b""),))
        server.node.append(c.encode(c.Envelope("", 0, 0, 0, "", put_one)))
        assert [change.key for change in await waiting or await watch.next(0)] == [b"k"]


@in_loop
async def test_changes_of_other_keys_do_not_delay_the_heartbeat():
    async with served() as server, asyncio.timeout(TIMEOUT):
        waiting = asyncio.create_task(
            server.gateway.watches.of_keys.open(c.Span.of_key(b"a"), 1, "").next(0.2)
        )
        while not waiting.done():
            await put(server, "ab")
        assert waiting.result() == []


@in_loop
async def test_a_watch_that_cannot_resume_says_so(monkeypatch):
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY", 2)
    async with served() as server:
        origin = (await (await watching(server)).next()).id.rpartition(":")[0]
        for _ in range(5):
            version = (await put(server, "k")).json()["version"]
        for last in (f"{origin}:1", f"{origin}:99", f"other:0:{version}"):
            message = await (await watching(server, **{"Last-Event-ID": last})).next()
            assert (message.kind, message.data) == ("resync", {"version": version})
        for since, slug in ((1, "revision-forgotten"), (99, "unknown-version")):
            assert (await server.get(f"/v1/keys:watch?since={since}")).json()["type"] == slug


@pytest.mark.parametrize(("kept", "kind"), [(100, ""), (2, "resync")])
@in_loop
async def test_a_snapshot_wakes_the_watches(monkeypatch, kept, kind):
    monkeypatch.setattr(KeyBounds, "KEY_HISTORY", kept)
    async with served() as server:
        watcher = await watching(server)
        await watcher.next(), await watcher.next()
        ahead, put_one = copy_of(server.machine), c.CommitKeys((c.PutKey(b"k", b""),))
        for index in range(1, 6):
            ahead.apply(index, 1, 0, c.encode(c.Envelope("", 0, 0, 0, "", put_one)))
        server.machine.restore(ahead.pack())
        server.gateway.resync()
        assert (await watcher.next()).kind == kind


@in_loop
async def test_a_node_that_is_cut_off_ends_its_watches(monkeypatch):
    monkeypatch.setattr(key_watches, "CONFIRM_INTERVAL", 0.01)
    async with served() as server:
        watcher = await watching(server)
        await watcher.next()
        monkeypatch.setattr(read_batcher, "READ_TIMEOUT", 0.01)
        server.node.has_leader = False
        message = await next_event(watcher)
        assert (message.kind, message.data["type"]) == ("end", "no-leader")


@in_loop
async def test_the_general_watch_points_to_that_of_keys():
    async with served() as server:
        assert "/v1/keys:watch" in (await server.get("/v1/watch?prefix=keys/a")).json()["detail"]


@in_loop
async def test_a_rule_covers_only_its_prefix():
    async with locked_down() as (server, admin):
        user = await identity(admin, "app", "write keys app/", "read keys shared/")
        session = (await admin("POST", "/v1/sessions", {"ttl": 60})).json()["id"]
        own = {"op": "put", "key": "app/a", "value": 1}
        allowed = {"operations": [own], "conditions": [{"key": "shared/a", "version": 0}]}
        assert (await user("POST", "/v1/keys:commit", allowed)).status == 200
        assert (await user("GET", "/v1/keys?prefix=shared/")).status == 200
        for body in (
            {"operations": [own, {"op": "add", "key": "shared/a"}]},
            {"operations": [{"op": "delete_prefix", "prefix": "app"}]},
            {"operations": [own | {"session": session}]},
            {"operations": [own], "conditions": [{"key": "secret", "exists": True}]},
            {"operations": [own], "guards": [{"lock": "secret", "token": 1}]},
            {"operations": [own], "guards": [{"session": session}]},
        ):
            assert (await user("POST", "/v1/keys:commit", body)).status == 403, body
        for target in ("/secret", "", "?prefix=app", "?after=app/", ":watch?prefix=app"):
            assert (await user("GET", f"/v1/keys{target}")).status == 403, target
        watcher = await watching(server, "prefix=app/", **user.headers)
        await watcher.next()
        await admin("PUT", "/v1/roles/app", {"rules": []})
        await admin("PUT", "/v1/keys/app/secret", {"value": 1})
        assert (await next_event(watcher)).data["type"] == "forbidden"
