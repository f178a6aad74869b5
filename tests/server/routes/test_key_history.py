"""Watches and reads of keys whose history has discarded values, or starts at a random version."""

from base64 import b64decode

from raftcoord import commands as c
from raftcoord.machine.keys.history import MAX_AHEAD
from raftcoord.server.operations.leader.duties import founding_payload
from tests.server.harness import in_loop, raise_level, served
from tests.server.routes.etcd_helpers import Etcd
from tests.server.routes.keys_helpers import changed_keys, watching

MIB = 1 << 20


async def flood(server):
    """Discard all earlier values."""
    assert (await server.post("/v1/budget", {"history": "1MiB"})).json()["exceeded"] == []
    for _ in range(8):
        await Etcd(server).put(b"large", bytes(200_000))


async def event_of(message):
    assert await message() == {"created": True}
    (event,) = (await message())["events"]
    return event.get("type", "PUT"), b64decode(event["kv"]["key"])


async def is_cancelled(message):
    assert await message() == {"created": True}
    return "compact_revision" in await message() and await message() is None


@in_loop
async def test_a_native_watch_resumes_unless_it_needs_a_discarded_value():
    async with served() as server:
        origin = (await (await watching(server)).next()).id.rpartition(":")[0]
        since = await Etcd(server).put(b"quiet/1")
        await flood(server)
        await Etcd(server).put(b"quiet/2")
        for headers in ({}, {"Last-Event-ID": f"{origin}:{since}"}):
            watcher = await watching(server, f"prefix=quiet/&since={since}", **headers)
            assert (await watcher.next()).kind == "start"
            assert await changed_keys(watcher) == ["quiet/2"]
        listed = (await server.get(f"/v1/keys?prefix=quiet/&version={since}")).json()
        assert [one["key"] for one in listed["keys"]] == ["quiet/1"]

        for target in (f":watch?prefix=large&since={since}", f"?prefix=large&version={since + 1}"):
            assert (await server.get(f"/v1/keys{target}")).json()["type"] == "revision-forgotten"
        watcher = await watching(server, "prefix=large", **{"Last-Event-ID": f"{origin}:{since}"})
        assert (await watcher.next()).kind == "resync"


@in_loop
async def test_an_etcd_watch_resumes_unless_it_needs_a_discarded_value():
    async with served() as server:
        etcd = Etcd(server)
        written = await etcd.put(b"a")
        await etcd("kv/deleterange", key=b"a")
        await flood(server)
        deletion = {"key": b"a", "start_revision": written + 1}
        assert await event_of(await etcd.watch(**deletion)) == ("DELETE", b"a")
        assert await is_cancelled(await etcd.watch(**deletion, prev_kv=True))
        assert await is_cancelled(await etcd.watch(key=b"a", start_revision=written))
        assert await etcd("kv/range", key=b"a", revision=written) == (400, 11)


@in_loop
async def test_watches_from_the_start_follow_the_move_to_a_random_version():
    async with served(level=1) as server:
        server.node.append(founding_payload(1 << 40))
        server.node.append(c.encode(c.Envelope("", 0, 0, 0, "", c.RaiseLevel(c.KEY_STORE))))
        etcd = Etcd(server)
        native, earlier = await watching(server), await etcd.watch(key=b"a")
        assert (await native.next()).data == {"version": 1}
        raise_level(server)
        version = await etcd.put(b"a")
        assert version > 1 << 24
        later = await watching(server, "since=0")
        assert (await later.next()).kind == "start"
        assert await changed_keys(native) == await changed_keys(later) == ["a"]
        for message in (earlier, await etcd.watch(key=b"a", start_revision=1)):
            assert await event_of(message) == ("PUT", b"a")

        for foreign in (1_000, version + 2 * MAX_AHEAD):
            assert await is_cancelled(await etcd.watch(key=b"a", start_revision=foreign))
            assert (await server.get(f"/v1/keys:watch?since={foreign}")).status >= 400

        for compacted, resumable in ((2, 2), (1_000, server.machine.key_store.history.oldest + 1)):
            await etcd("kv/compaction", revision=compacted)
            message = await etcd.watch(key=b"a", start_revision=1)
            await message()
            assert (await message())["compact_revision"] == str(resumable)
            assert await event_of(await etcd.watch(key=b"a", start_revision=resumable))


@in_loop
async def test_the_budget_shows_the_history():
    limit = 8 * MIB
    async with served() as server:
        changed = (await server.post("/v1/budget", {"memory": "64MiB"})).json()
        assert changed["limits"]["history"] == limit
        await Etcd(server).put(b"a", bytes(1_000))
        history = (await server.get("/v1/budget")).json()["history"]
        assert (history["limit"], history["used"] // 100) == (limit, 10)
