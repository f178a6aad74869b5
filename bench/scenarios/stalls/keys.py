"""Requests for keys that are expensive because of the number or the size of the stored keys."""

from __future__ import annotations

from typing import Any

from bench.load.keys import VALUE, key
from bench.scenarios.stalls.routes import COMMIT, DAY, LARGEST_VALUE, text
from bench.scenarios.stalls.run import EITHER, Call, Run
from raftcoord.commands import KeyBounds, SessionBounds, Span
from raftcoord.server.context import MAX_PAGE_SIZE
from raftcoord.server.routes.etcd.results import MAX_KEYS
from raftcoord.server.routes.keys.reads import MAX_PREVIEW
from raftcoord.shared.incremental import batches

COUNTS = (20_000, 200_000)
WATCHERS = 2
"""Watchers in each of the two protocols."""
SESSION_VALUE = 128 << 10
"""Bytes of each value of a full session, which then has half of the default memory for keys."""
RANGE, TXN = "POST /v3/kv/range", "POST /v3/kv/txn"


def span(prefix: str) -> dict[str, bytes]:
    """Return the fields of a request for all keys with a prefix."""
    keys = Span.of_prefix(prefix.encode())
    return {"key": keys.start, "range_end": keys.end}


async def put_all(run: Run, keys: list[bytes], at_once: int, **fields: Any) -> None:
    """Put the keys through etcd's protocol, `at_once` in each transaction."""
    for batch in batches(keys, at_once):
        puts = [{"request_put": {"key": one, **fields}} for one in batch]
        await run.send(Call(TXN, body={"success": puts}))


async def _list(run: Run, prefix: str, **query: Any) -> int:
    """Read all pages of a list, and return its version."""
    query |= {"prefix": prefix, "limit": MAX_PAGE_SIZE}
    while (page := await run.send(Call("GET /v1/keys", query=query)))["next"]:
        query |= {"after": page["next"], "version": page["version"]}
    return int(page["version"])


async def _delete(run: Run, prefix: str) -> None:
    operation = {"op": "delete_prefix", "prefix": prefix, "limit": KeyBounds.COMMIT_KEYS}
    is_left = True
    while is_left:
        is_left = (await run.send(Call(COMMIT, body={"operations": [operation]})))["more"]


async def _watched(run: Run, prefix: str, call: Call) -> None:
    """Send a request, and wait until watchers of the prefix have received its changes."""
    native = Call("GET /v1/keys:watch", query={"prefix": prefix})
    etcd = Call("POST /v3/watch", body={"create_request": {**span(prefix), "prev_kv": True}})
    async with run.watching([native, etcd] * WATCHERS, until=b"LastLast"):
        await run.send(call)
        await run.send(Call("PUT /v1/keys/{key}", [f"{prefix}last"], {"data": "LastLast"}))


async def many_keys(run: Run) -> None:
    """Store, save, list and delete small keys. The labels start with the number of keys."""
    for count in COUNTS:
        keys = [key(number) for number in range(count)]
        follower = run.stop_follower()
        async with run.case(f"{count:,} keys: storing them"):
            await put_all(run, keys, KeyBounds.COMMIT_OPERATIONS, value=VALUE)
        async with run.case(f"{count:,} keys: writing a snapshot"):
            await run.send(Call("GET /v1/snapshot"))
        async with run.case(f"{count:,} keys: loading a snapshot at a follower"):
            run.catch_up(follower)
        async with run.case(f"{count:,} keys: a list of all pages"):
            version = await _list(run, "bench/")
        async with run.case(f"{count:,} keys: lists by folder, with previews"):
            for delimiter in ("/", "5"):  # no folder, and folders of all sizes
                await _list(run, "bench/", delimiter=delimiter, preview=MAX_PREVIEW)
        async with run.case(f"{count:,} keys: etcd's range of all, and of the most it returns"):
            everything = span("bench/")
            await run.send(Call(RANGE, body={**everything, "count_only": True}))
            await run.send(Call(RANGE, body={**everything, "sort_target": "MOD"}), EITHER)
            await run.send(Call(RANGE, body={**everything, "limit": MAX_KEYS}))
        async with run.case(f"{count:,} keys: lists at a version before 10,000 deletions"):
            await _delete(run, "bench/00")
            await _list(run, "bench/", version=version)
            await run.send(Call(RANGE, body={**everything, "revision": version, "limit": MAX_KEYS}))
        async with run.case(f"{count:,} keys: deleting their prefix"):
            await _delete(run, "bench/")


async def large_keys(run: Run) -> None:
    """Make the largest commits, with watchers."""
    keys = [text(number, KeyBounds.KEY_BYTES).encode() for number in range(KeyBounds.COMMIT_KEYS)]
    size = KeyBounds.COMMIT_BYTES // KeyBounds.COMMIT_KEYS - 64  # the rest of an entry counts too
    async with run.case("4,096 of the longest keys are stored and listed, 16 MiB"):
        await put_all(run, keys, 64, value=b"v" * size)
        await _list(run, '"')
    async with run.case("a watched commit deletes 4,096 of the longest keys"):
        deletion = {"operations": [{"op": "delete_prefix", "prefix": '"'}]}
        await _watched(run, '"', Call(COMMIT, body=deletion))

    keys = [
        b"large/%d" % number
        for number in range(KeyBounds.COMMIT_BYTES // KeyBounds.VALUE_BYTES - 1)
    ]
    async with run.case("63 of the largest values are stored and listed"):
        await put_all(run, keys, 1, value=LARGEST_VALUE)
        await _list(run, "large/")
        await run.send(Call(RANGE, body={**span("large/"), "sort_target": "VALUE"}), EITHER)
    async with run.case("a watched commit rewrites 63 of the largest values"):
        puts = [{"request_put": {"key": one, "ignore_value": True}} for one in keys]
        await _watched(run, "large/", Call(TXN, body={"success": puts}))


async def session_keys(run: Run) -> None:
    """End a session with the most keys, which is the largest change of one version."""
    session = (await run.send(Call("POST /v1/sessions", body={"ttl": DAY})))["id"]
    keys = [text(number, KeyBounds.KEY_BYTES).encode() for number in range(SessionBounds.HOLDINGS)]
    async with run.case("a session gets 1,024 keys of 128 KiB"):
        await put_all(run, keys, 4, value=b"v" * SESSION_VALUE, lease=session)
        await run.send(Call("POST /v3/lease/timetolive", body={"ID": session, "keys": True}))
    async with run.case("a watched session with 1,024 keys of 128 KiB ends"):
        await _watched(run, '"', Call("DELETE /v1/sessions/{id}", [session]))


SECTIONS = (many_keys, large_keys, session_keys)
