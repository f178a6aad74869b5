"""Requests and responses at the limits: short pages, early rejections and long lists."""

import asyncio
import itertools
from typing import Any
from urllib.parse import parse_qsl

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from multidict import CIMultiDict

from raftcoord.commands import CloseSession, decode
from raftcoord.errors import Malformed
from raftcoord.server import context
from raftcoord.server.flow import pacing
from raftcoord.server.flow.pacing import Pacer
from raftcoord.server.handling import streaming
from raftcoord.server.handling.encoded import Encoded
from raftcoord.server.handling.request import Request
from raftcoord.server.routes import locks, watch
from raftcoord.server.routes.transactions import begin
from raftcoord.shared.incremental import Incremental
from raftcoord.validation.bodies import MAX_LIST, Body
from tests.server.harness import in_loop, served, until

META = {"text": "x" * 300}
HELD = {"owner": "w", "ttl": 60, "meta": META}
LISTS = {
    "/v1/locks": ("locks", "POST /v1/locks/{}/acquire", HELD),
    "/v1/elections": ("elections", "POST /v1/elections/{}/campaign", HELD),
    "/v1/once/job": ("slots", "POST /v1/once/job/{}", {"owner": "w", "meta": META}),
    "/v1/sessions": ("sessions", "POST /v1/sessions", {"ttl": 60, "meta": META}),
    "/v1/rings": ("rings", "PUT /v1/rings/{}", {}),
    "/v1/transactions": (
        "transactions",
        "POST /v1/transactions",
        {"participants": ["p"], "timeout": 60, "meta": META},
    ),
}


@pytest.mark.parametrize("page_bytes", [1, 1_200])
@pytest.mark.parametrize("path", LISTS)
@in_loop
async def test_a_page_ends_at_its_bytes_and_next_leads_to_the_rest(
    path: str, page_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    collection, route, body = LISTS[path]
    method, target = route.split()
    async with served() as server:
        create = server.post if method == "POST" else server.put
        for number in range(7):
            assert (await create(target.format(str(number) * 250), body)).status == 200
        whole = (await server.get(path)).json()[collection]
        monkeypatch.setattr(context, "PAGE_BYTES", page_bytes)
        pages = [(await server.get(path)).json()]
        while pages[-1]["next"] is not None:
            pages.append((await server.get(f"{path}?after={pages[-1]['next']}")).json())

    def keys(entries: list[dict[str, Any]]) -> list[Any]:
        return [next(iter(entry.values())) for entry in entries]

    assert len(whole) == 7
    assert len(pages) > 1
    assert [key for page in pages for key in keys(page[collection])] == keys(whole)


@in_loop
async def test_a_resync_with_a_short_page_is_not_complete(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(context, "PAGE_BYTES", 500)
    async with served() as server:
        for name in "ab":
            await server.acquire(name, "w", ttl=60, meta=META)
        state = await watch.current_state(server.context, "locks/")
    assert (state["complete"], len(state["state"]["locks"])) == (False, 1)


@pytest.mark.parametrize("module", [msgspec.json, msgspec.msgpack])
def test_an_oversized_meta_is_rejected_before_it_is_decoded(module: Any) -> None:
    data = module.encode({"owner": "w", "meta": {"rows": [[0]] * 100_000}})
    with pytest.raises(Malformed, match=r"meta has \d+ bytes") as raised:
        Body(locks._Acquire).decode(data, msgpack=module is msgspec.msgpack)
    assert (raised.value.fields["field"], raised.value.fields["limit"]) == ("meta", 4_096)


def test_white_space_and_escapes_do_not_count_towards_the_size_of_meta() -> None:
    meta = {"a": "\x01" * 2_000, "b": [0] * 2_000}
    data = msgspec.json.format(msgspec.json.encode({"owner": "w", "meta": meta}), indent=40)
    assert len(data) > 200_000
    assert Body(locks._Acquire).decode(data, msgpack=False).meta == meta


def test_padded_numbers_do_not_count_towards_the_size_of_meta() -> None:
    numbers = b"\xdc" + (60_000).to_bytes(2) + (b"\xd3" + (1).to_bytes(8)) * 60_000
    body = {"participants": ["a"], "timeout": 1, "meta": {"a": msgspec.Raw(numbers)}}
    decoded = Body(begin.Begin).decode(msgspec.msgpack.encode(body), msgpack=True)
    assert decoded.meta == {"a": [1] * 60_000}


def test_an_oversized_list_is_rejected_before_its_entries_are_decoded() -> None:
    class Step(msgspec.Struct):
        def __post_init__(self) -> None:
            pytest.fail("an entry was decoded")

    body: Body[Any] = Body(msgspec.defstruct("Saga", [("steps", list[Step] | None)]))
    with pytest.raises(Malformed, match="steps"):
        body.decode(msgspec.json.encode({"steps": [{}] * 2 * MAX_LIST}), msgpack=False)


@given(st.lists(st.sampled_from([*"%+=\\xé4C", "%41", "%C3", "%A9", "%2", "%5c"])).map("".join))
def test_a_query_is_decoded_like_the_standard_library(value: str) -> None:
    request = Request("GET", "", CIMultiDict(), query_string=f"key={value}")
    try:
        expected = dict(parse_qsl(request.query_string, keep_blank_values=True, errors="strict"))
    except UnicodeDecodeError:
        with pytest.raises(Malformed):
            request.query("key")
    else:
        assert request.query("key") == expected


@in_loop
async def test_too_many_rules_or_roles_stay_out_of_the_log() -> None:
    async with served() as server:
        issued = (await server.post("/v1/access:begin", {"identity": "root"})).json()
        headers = {"Authorization": f"Bearer {issued['credential']}"}
        rules = [{"verb": "read", "kind": "*"}] * 5_000
        for path, body in (
            ("/v1/roles/r", {"rules": rules}),
            ("/v1/identities/i", {"roles": [f"role-{number}" for number in range(5_000)]}),
        ):
            reply = await server.request("PUT", path, body, headers)
            assert reply.json()["type"] == "limit-reached"
        assert max(map(len, server.node.entries)) < 10_000


@pytest.mark.parametrize("accept", ["application/json", "application/msgpack"])
@in_loop
async def test_responses_that_are_encoded_in_steps_are_complete(accept: str) -> None:
    metas = [None, {"small": 1}, META] * 11
    async with served() as server:
        for number, meta in enumerate(metas):
            await server.acquire("x", f"w{number}", ttl=60, mode="shared", meta=meta)
            await server.put(f"/v1/rings/r/members/m{number:02}", {"meta": meta})
        keys = [f'key "{number}"' for number in range(31)]
        replies = [
            await server.get("/v1/locks/x", {"Accept": accept}),
            await server.get("/v1/rings/r", {"Accept": accept}),
            await server.request("POST", "/v1/rings/r/lookup", {"keys": keys}, {"Accept": accept}),
        ]
    lock, ring, found = (one.json() if "json" in accept else one.msgpack() for one in replies)
    assert [holder.get("meta") for holder in lock["holders"]] == metas
    assert "meta" not in lock["holders"][0]
    assert [member.get("meta") for member in ring["members"]] == metas
    assert list(found["members"]) == keys


@in_loop
async def test_an_entry_holds_few_ends_of_sessions() -> None:
    async with served() as server:
        opened = [(await server.post("/v1/sessions", {"ttl": 60})).json()["id"] for _ in range(9)]
        before = len(server.node.entries)
        await asyncio.gather(*(server.gateway.submit(CloseSession(number)) for number in opened))
        batches = [decode(entry).command for entry in server.node.entries[before:]]
    assert [len(batch.parts) for batch in batches] == [4, 4, 1]


@in_loop
async def test_all_computations_share_one_budget_per_turn() -> None:
    steps_done = 0
    pacer = Pacer(lambda: steps_done * pacing.BUDGET / 9.5)

    def job(number: int) -> Incremental[int]:
        nonlocal steps_done
        for _ in range(25):
            yield
            steps_done += 1
        return number

    jobs = [asyncio.create_task(pacer.run(job(number))) for number in range(50)]
    totals = [0]
    while not all(one.done() for one in jobs):
        await asyncio.sleep(0)
        totals.append(steps_done)
        if len(totals) in (3, 20):  # one that waits for a turn, and one that waits for its place
            jobs.pop().cancel()
    assert [one.result() for one in jobs] == list(range(48))
    assert max(later - earlier for earlier, later in itertools.pairwise(totals)) <= 20


@pytest.mark.parametrize("path", ["locks", "rings/r", "rings/r/ranges?member=m", "rings/r/shares"])
@in_loop
async def test_an_expensive_read_waits_for_the_budget(
    path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with served() as server:
        await server.put("/v1/rings/r/members/m")
        waiting, budget = asyncio.Event(), asyncio.Event()

        async def next_turn(request: Request) -> None:
            waiting.set()
            await budget.wait()

        monkeypatch.setattr(Request, "next_turn", next_turn)
        reply = asyncio.ensure_future(server.get(f"/v1/{path}"))
        await until(waiting.is_set)
        budget.set()
        assert (await reply).status == 200


def test_a_large_event_is_serialized_like_a_small_one() -> None:
    members = ["x" * 1_000] * 300
    pieces = list(streaming._pieces([streaming.Message("", "7", Encoded(members))]))
    assert len(pieces) > 1
    assert b"".join(pieces) == b"id: 7\ndata: %b\n\n" % msgspec.json.encode(members)
