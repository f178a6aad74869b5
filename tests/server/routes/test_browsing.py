"""Lists for browsing: transactions by outcome, keys by folder, and the names of slots."""

from base64 import b64encode
from random import Random
from typing import Any
from unittest.mock import patch
from urllib.parse import urlencode

import pytest

from raftcoord.machine.keys.keys import KeyStore
from raftcoord.machine.locks import once
from raftcoord.machine.store import sorted_keys
from raftcoord.machine.transactions import listing
from raftcoord.server.routes.keys import folders
from tests.server.handling.access_helpers import identity, locked_down
from tests.server.harness import Harness, in_loop, served


async def pages(server: Harness, path: str, **query: Any) -> list[Any]:
    found = [(await server.get(f"/v1/{path}?{urlencode(query)}")).json()]
    if found[0]["next"] is not None:
        found += await pages(server, path, **{**query, "after": found[0]["next"]})
    return found


async def begin(send: Any, key: str, vote: str | None, *, acked: bool = True) -> None:
    body = {"key": key, "participants": ["a"], "timeout": 60}
    path = f"/v1/transactions/{(await send('POST', '/v1/transactions', body)).json()['id']}"
    if vote is not None:
        await send("POST", f"{path}/votes", {"participant": "a", "vote": vote})
        await send("POST", f"{path}/commit")
        if acked:
            await send("POST", f"{path}/acks", {"participant": "a"})


@in_loop
async def test_outcome_selects_by_decision_in_every_state() -> None:
    async with served() as server:

        async def keys(**query: str) -> list[str]:
            found = await pages(server, "transactions", limit=1, **query)
            return [one["key"] for page in found for one in page["transactions"]]

        await begin(server.request, "done", "commit")
        await begin(server.request, "undone", "abort")
        await begin(server.request, "committed", "commit", acked=False)
        await begin(server.request, "open", None)
        assert await keys(outcome="commit") == ["done", "committed"]
        assert await keys(outcome="abort") == ["undone"]
        assert await keys(state="aborted") == []
        assert await keys(outcome="commit", state="finished") == ["done"]
        assert await keys(outcome="commit", prefix="c") == ["committed"]
        server.node.advance(61_000)
        assert await keys(outcome="abort") == ["undone", "open"]
        assert (await server.get("/v1/transactions?outcome=failed")).json()["field"] == "outcome"


@in_loop
async def test_a_rare_outcome_is_found_by_bounded_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "MAX_SCANNED", 3)
    async with served() as server:
        for n in range(7):
            await begin(server.request, f"t{n}", "abort" if n == 6 else "commit")
        found = await pages(server, "transactions", outcome="abort")
        assert [len(page["transactions"]) for page in found] == [0, 0, 1]


@pytest.mark.parametrize(
    "target", ["transactions?outcome=abort&", "keys?delimiter=/&preview=9&", "once?"]
)
@in_loop
async def test_lists_stay_within_the_permitted_prefix(target: str) -> None:
    async with locked_down() as (_, admin):
        team = await identity(admin, "team", f"read {target.partition('?')[0]} ours")
        for name in ("alien", "ours", "theirs"):
            await begin(admin, name, "abort")
            await admin("PUT", f"/v1/keys/{name}/a", {"value": 1})
            await admin("POST", f"/v1/once/{name}/a", {"owner": "w"})
        assert (await team("GET", f"/v1/{target}limit=9")).status == 403
        shown = str((await team("GET", f"/v1/{target}prefix=ours&after=0")).json())
        assert [name in shown for name in ("alien", "ours", "theirs")] == [False, True, False]


@pytest.mark.parametrize("delimiter", ["/", "é/"])
@in_loop
async def test_folders_match_a_model_at_each_version(
    monkeypatch: pytest.MonkeyPatch, delimiter: str
) -> None:
    monkeypatch.setattr(folders, "KEYS_PER_SEEK", 2)
    random = Random(1)
    states: dict[int, set[str]] = {}
    names: set[str] = set()
    async with served() as server:
        for _ in range(2):
            old = names
            names = {"".join(random.choices("0é/", k=random.randint(1, 4))) for _ in range(40)}
            puts = [{"op": "put", "key": name, "value": 1} for name in names]
            deletes = [{"op": "delete", "key": name} for name in old - names]
            reply = await server.post("/v1/keys:commit", {"operations": [*puts, *deletes]})
            states[reply.json()["version"]] = names
        for version, names in states.items():
            for prefix in ("", "é", "0/"):
                query = {"prefix": prefix, "delimiter": delimiter, "version": version}
                found = await pages(server, "keys", limit=3, **query)
                rests = [name[len(prefix) :] for name in names if name.startswith(prefix)]
                parts = sorted({rest.partition(delimiter)[:2] for rest in rests}, key="".join)
                keys = [one["key"] for page in found for one in page["keys"]]
                assert keys == [prefix + start for start, end in parts if not end]
                listed = [one for page in found for one in page["folders"]]
                assert listed == [prefix + start + end for start, end in parts if end]
                assert all(len(page["keys"] + page["folders"]) <= 3 for page in found)
        assert "folders" not in (await server.get("/v1/keys")).json()


@in_loop
async def test_a_list_seeks_past_a_large_folder() -> None:
    async with served() as server:
        puts = [{"op": "put", "key": f"big/{n}", "value": 1} for n in range(120)]
        await server.post("/v1/keys:commit", {"operations": puts})
        with patch.object(KeyStore, "rows", autospec=True, side_effect=KeyStore.rows) as rows:
            assert (await server.get("/v1/keys?delimiter=/")).json()["folders"] == ["big/"]
        assert [call.args[1].start for call in rows.call_args_list] == [b"", b"big0"]


@in_loop
async def test_a_preview_has_whole_characters_and_replaces_the_value() -> None:
    async with served() as server:
        await server.put("/v1/keys/a", {"value": "你好世界"})
        for name, data in {"b": b"text", "c": b"\xff" * 9, "d": b"a\xe4", "e": b""}.items():
            await server.put(f"/v1/keys/{name}", {"data": b64encode(data).decode()})
        keys = (await server.get("/v1/keys?preview=6")).json()["keys"]
        shown = [(one.get("preview"), one["size"]) for one in keys]
        assert shown == [('"你', 14), ("text", 4), (None, 9), (None, 2), ("", 0)]
        assert not any("value" in one or "data" in one for one in keys)


@in_loop
async def test_slots_are_listed_by_name_and_backwards(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_keys, "CHUNK", 2)
    async with served() as server:
        assert (await server.get("/v1/once/a?descending=true")).json()["slots"] == []
        for name in ("a", "a%20b", "b"):
            for slot in "31524":
                await server.post(f"/v1/once/{name}/{slot}", {"owner": "w"})
        found = await pages(server, "once", limit=2)
        names = [[(one["name"], one["last"]["slot"]) for one in page["names"]] for page in found]
        assert names == [[("a", "5"), ("a b", "5")], [("b", "5")]]
        found = await pages(server, "once/a%20b", limit=2, descending="true")
        assert [one["slot"] for page in found for one in page["slots"]] == list("54321")


@in_loop
async def test_names_skip_a_bounded_number_of_expired_slots(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(once, "MAX_SCANNED", 3)
    monkeypatch.setattr(once.Once, "expire", lambda *_: None)  # as before their collection
    async with served() as server:
        for path in ("a/1", "c/1"):
            await server.post(f"/v1/once/{path}", {"owner": "w"})
        for path in ("a/2", "b/1", "c/2", "c/3", "c/4"):
            await server.post(f"/v1/once/{path}", {"owner": "w", "retention": 1})
        server.node.advance(2_000)
        first, second = await pages(server, "once")
        assert [(one["name"], one["last"]["slot"]) for one in first["names"]] == [("a", "1")]
        assert second["names"] == [{"name": "c", "last": None}]
