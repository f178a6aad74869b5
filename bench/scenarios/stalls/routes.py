"""Every route with its largest allowed input, its smallest refused ones, and a megabyte per field.

Texts consist of characters that JSON and URLs must escape, and `META` of as many objects as fit.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import cache
from typing import Any

from bench.errors import BenchError
from bench.scenarios.stalls.run import EITHER, JSON, MSGPACK, REJECTION, Call, Run
from raftcoord.commands import (
    AccessBounds,
    DtmBounds,
    KeyBounds,
    LockBounds,
    RingBounds,
    SessionBounds,
    TransactionBounds,
    bounds,
)
from raftcoord.server.connections.stream import MAX_FRAME
from raftcoord.server.context import MAX_PAGE_SIZE
from raftcoord.server.handling.request import MAX_BODY
from raftcoord.server.routes.etcd.locks import NAME_BYTES
from raftcoord.server.routes.keys.values import MAX_CONTAINERS
from raftcoord.server.routes.ring_lookups import LOOKUP_KEYS
from raftcoord.server.routes.transactions.runs import MAX_PREFIX, MAX_STEPS
from raftcoord.validation.option_fields import MAX_HEADERS

ALLOWED, REFUSED, FLOODED = "largest allowed", "smallest refused", "1 MB in a field"
FLOOD = MAX_BODY - (300 << 10)
"""Bytes in an oversized field. The rest of the body is left for the other fields."""
REQUEST_LINE = 8 << 10
DAY = 86_400


def text(number: object = "", size: int = bounds.NAME_BYTES) -> str:
    """Return a name of `size` bytes that ends with `number`."""
    return str(number).rjust(size, '"')


def texts(count: int) -> list[str]:
    return [text(number) for number in range(count)]


NAME, LONG_NAME = text(), text(size=bounds.NAME_BYTES + 1)
META: dict[str, Any] = {"a": [[]] * (bounds.META_BYTES - 6)}
LONG_META = {"a": [*META["a"], []]}
TRANSACTION_META: dict[str, Any] = {"a": [[]] * (TransactionBounds.TRANSACTION_META_BYTES - 6)}
OWNER, BAD_OWNER = {"owner": NAME}, {"owner": LONG_NAME}
KEY, LONG_KEY = text(size=KeyBounds.KEY_BYTES), text(size=KeyBounds.KEY_BYTES + 1)
_CONTAINERS = b"[" + b"[0]," * (MAX_CONTAINERS - 1)
LARGEST_VALUE = _CONTAINERS + b"0," * ((KeyBounds.VALUE_BYTES - len(_CONTAINERS)) // 2 - 1) + b"10]"
COMMIT = "POST /v1/keys:commit"


@cache
def _floods(kind: type, media: str) -> list[Any]:
    """Return the values of a type that have the most objects in `FLOOD` bytes."""
    if kind is str:
        return ["a" * FLOOD]
    count = FLOOD // 3 if media == JSON else FLOOD
    if kind is list:
        return [[[]] * count, [{}] * count, [""] * count, [f"{n:x}" for n in range(FLOOD // 8)]]
    keys = [f"{number:x}" for number in range(FLOOD // 11)]
    return [{"a": [[]] * count}, dict.fromkeys(keys, 0), dict.fromkeys(keys, "")]


def _flooded(call: Call, is_short: bool) -> Iterator[Call]:
    for field, value in (call.body or {}).items():
        if isinstance(value, dict | list) or (isinstance(value, str) and not is_short):
            encodings = (JSON,) if "/v3/" in call.route else (MSGPACK, JSON)
            for media in encodings[: 1 if is_short or isinstance(value, str) else None]:
                for flood in _floods(type(value), media)[: 1 if is_short else None]:
                    yield call._replace(body={**call.body, field: flood}, media=media)


async def limits(run: Run, call: Call, *too_large: dict[str, Any]) -> Any:
    """Measure one route, and return the response to its allowed request.

    Args:
        call: the largest allowed request.
        *too_large: fields of the body, or else of the query, that exceed a limit by one. A name in
            the path, or else the request line, is also sent one byte too long.
    """
    if call.body is None:
        refused = [call._replace(query={**(call.query or {}), **more}) for more in too_large]
    else:
        refused = [call._replace(body={**call.body, **more}) for more in too_large]
    if call.names:
        long_name = LONG_KEY if call.route.endswith("{key}") else LONG_NAME
        refused.append(call._replace(names=(long_name, *call.names[1:])))
    else:
        refused.append(call._replace(query={"a": "a" * REQUEST_LINE}))
    async with run.case(f"{call.route}: {REFUSED}"):
        for one in refused:
            await run.send(one, REJECTION)
    async with run.case(f"{call.route}: {ALLOWED}"):
        response = await run.send(call)
    if floods := list(_flooded(call, run.is_short)):
        async with run.case(f"{call.route}: {FLOODED}"):
            for one in floods:
                await run.send(one, EITHER)
    return response


async def listing(run: Run, route: str, *names: str, **query: str) -> None:
    call = Call(route, names, query={"limit": MAX_PAGE_SIZE, **query})
    await limits(run, call, {"limit": MAX_PAGE_SIZE + 1})


async def node(run: Run) -> None:
    for path in ("/", "/docs", "/openapi.json", "/livez", "/readyz", "/metrics"):
        await limits(run, Call(f"GET {path}"))
    await limits(run, Call("GET /console/{file}", ["console.css"]))
    for path in ("status", "cluster", "snapshot", "budget"):
        await limits(run, Call(f"GET /v1/{path}"))
    await limits(run, Call("POST /v1/snapshot/saved"))
    await limits(run, Call("POST /v1/budget", body={"rings": "1TiB"}), {"rings": "2TiB"})
    await limits(run, Call("GET /v1/watch", query={"since": 0}), {"prefix": LONG_NAME})


async def stream(run: Run) -> None:
    count = MAX_FRAME // (500 if run.is_short else 12)
    acquire = {"owner": "w", "ttl": 1, "meta": META}
    frames: dict[str, list[list[Any]]] = {
        "acquires": [
            [n, "POST", f"/v1/locks/{n}/acquire", acquire] for n in range(MAX_FRAME // 4_200)
        ],
        "requests": [[number, "GET", "/"] for number in range(count)],
        "path": [[0, "GET", "/" * FLOOD + "%41"]],
        "query": [[0, "GET", "/v1/rings/r/lookup?key=" + "%22" * (FLOOD // 3)]],
        "If-Match": [[0, "PUT", "/v1/rings/r", {}, {"If-Match": '"1",' * (FLOOD // 4)}]],
        "Accept": [[0, "GET", "/", None, {"Accept": "a," * (FLOOD // 2)}]],
        "headers": [[0, "GET", "/", None, dict.fromkeys(map(str, range(FLOOD // 8)), "")]],
    }
    for content, frame in frames.items():
        async with run.case(f"GET /v1/stream: a frame full of {content}"):
            if len(await run.frame(frame)) < len(frame):
                raise BenchError(f"the stream was closed after a frame full of {content}")
    async with run.case(f"GET /v1/stream: {REFUSED}"):
        if await run.frame([[0, "GET", "/" * MAX_FRAME]]):
            raise BenchError("the stream accepted a frame above its limit")


async def sessions(run: Run) -> None:
    call = Call("POST /v1/sessions", body={"ttl": DAY, "meta": META})
    number = (await limits(run, call, {"meta": LONG_META}))["id"]
    await listing(run, "GET /v1/sessions")
    await limits(run, Call("GET /v1/sessions/{id}", [number]))
    await limits(run, Call("GET /v1/sessions/{id}/holdings", [number]))
    await limits(run, Call("POST /v1/sessions/{id}/keepalive", [number]))
    await limits(run, Call("DELETE /v1/sessions/{id}", [number]))


async def locks(run: Run) -> None:
    path, names = "/v1/locks/{name}", [NAME]
    acquire = {**OWNER, "ttl": DAY, "meta": META}
    granted = await limits(run, Call(f"POST {path}/acquire", names, acquire), {"meta": LONG_META})
    token = {"token": granted["token"]}
    await limits(run, Call(f"GET {path}", names))
    await listing(run, "GET /v1/locks", prefix=NAME)
    await limits(run, Call(f"POST {path}/check", names, token), {"token": 1 << 63})
    for action in ("refresh", "release"):
        await limits(run, Call(f"POST {path}/{action}", names, {**OWNER, **token}), BAD_OWNER)
    await limits(run, Call(f"POST {path}/cancel", names, OWNER), BAD_OWNER)
    several = Call(
        "POST /v1/locks:acquire", body={**acquire, "names": texts(LockBounds.LOCKS_AT_ONCE)}
    )
    granted = await limits(run, several, {"names": texts(LockBounds.LOCKS_AT_ONCE + 1)})
    release = Call("POST /v1/locks:release", body={**OWNER, "tokens": granted["tokens"]})
    await limits(run, release, {"tokens": {**granted["tokens"], "one more": 1}})
    await limits(run, Call(f"DELETE {path}", names))


async def elections(run: Run) -> None:
    path, names = "/v1/elections/{name}", [NAME]
    campaign = Call(
        f"POST {path}/campaign", names, {**OWNER, "ttl": DAY, "meta": META, "value": META}
    )
    elected = await limits(run, campaign, {"meta": LONG_META}, {"value": LONG_META})
    leader = {**OWNER, "token": elected["token"]}
    proclaim = Call(f"POST {path}/proclaim", names, {**leader, "value": META})
    await limits(run, proclaim, {"value": LONG_META})
    await limits(run, Call(f"GET {path}", names))
    await listing(run, "GET /v1/elections", prefix=NAME)
    for action in ("refresh", "resign"):
        await limits(run, Call(f"POST {path}/{action}", names, leader), BAD_OWNER)
    await limits(run, Call(f"POST {path}/cancel", names, OWNER), BAD_OWNER)
    await limits(run, Call(f"DELETE {path}", names))


async def slots(run: Run) -> None:
    claim = Call("POST /v1/once/{name}/{slot}", [NAME, NAME], {**OWNER, "meta": META})
    await limits(run, claim, {"meta": LONG_META})
    await limits(run, Call("GET /v1/once/{name}/{slot}", [NAME, NAME]))
    await listing(run, "GET /v1/once/{name}", NAME)
    await listing(run, "GET /v1/once", prefix=NAME)


async def rings(run: Run) -> None:
    """Measure the ring routes on a ring whose one member has the most points that it can have."""
    path, names, member = "/v1/rings/{name}", [NAME], [NAME, NAME]
    settings = {"virtual_nodes": RingBounds.VIRTUAL_NODES, "replicas": 10, "hash": "md5"}
    more = {"virtual_nodes": RingBounds.VIRTUAL_NODES + 1}
    empty = (await limits(run, Call(f"PUT {path}", names, settings), more))["version"]
    session = (await run.send(Call("POST /v1/sessions", body={"ttl": DAY})))["id"]
    weight = 5 if run.is_short else RingBounds.WEIGHT
    join = {"weight": weight, "address": NAME, "zone": NAME, "meta": META, "session": session}
    await limits(run, Call(f"PUT {path}/members/{{id}}", member, join), {"meta": LONG_META})
    ack = Call(f"POST {path}/members/{{id}}/ack", member, {"version": empty, "session": session})
    await limits(run, ack, {"version": 1 << 63})
    await listing(run, "GET /v1/rings")
    await limits(run, Call(f"GET {path}", names))
    lookup = {"key": "k" * (REQUEST_LINE - 1_024), "n": RingBounds.MEMBERS}
    await limits(
        run, Call(f"GET {path}/lookup", names, query=lookup), {"n": RingBounds.MEMBERS + 1}
    )
    keys = [f"{number:020}" for number in range(LOOKUP_KEYS)]
    await limits(run, Call(f"POST {path}/lookup", names, {"keys": keys}), {"keys": [*keys, "k"]})
    spread = Call(f"POST {path}/lookup", names, {"keys": keys, "loads": {NAME: 1}})
    await limits(run, spread, {"loads": {NAME: -1}})
    await listing(run, f"GET {path}/ranges", NAME, member=NAME)
    await listing(run, f"GET {path}/plan", NAME, **{"from": empty})
    await limits(run, Call(f"GET {path}/shares", names))
    await limits(run, Call(f"GET {path}/watch", names))
    await limits(run, Call(f"GET {path}/members/{{id}}/watch", member))
    await limits(run, Call(f"DELETE {path}/members/{{id}}", member))
    await limits(run, Call(f"DELETE {path}", names))


async def partitions(run: Run) -> None:
    """Measure rings with the most partitions, whose names are as long as one body allows."""
    path, member = "/v1/rings/{name}", "/v1/rings/{name}/members/{id}"
    session = (await run.send(Call("POST /v1/sessions", body={"ttl": DAY})))["id"]
    kinds = ((RingBounds.PARTITIONS, False), (RingBounds.HANDOFF_POINTS, True))
    for count, handoff in kinds[: 1 if run.is_short else None]:
        size = min(bounds.NAME_BYTES, MAX_BODY // count - 4)  # MessagePack adds 2 bytes to each
        names = [text(number, size) for number in range(2 * count)]
        first, too_many, others = (
            Call(f"PUT {path}", [NAME], {"partitions": some, "handoff": handoff}, media=MSGPACK)
            for some in (names[:count], names[: count + 1], names[count:])
        )
        label = f"a ring of {count:,} named partitions"
        async with run.case(f"{label}: {REFUSED}"):
            await run.send(too_many, REJECTION)
        async with run.case(f"{label}: {ALLOWED}"):
            empty = (await run.send(first))["version"]
        async with run.case(f"{label}: two members join"):
            for name in texts(2):
                await run.send(Call(f"PUT {member}", [NAME, name], {"session": session}))
        async with run.case(f"{label}: all names change"):
            await run.send(others)
        reads: dict[str, dict[str, Any]] = {
            "": {"version": empty + 1},
            "/shares": {},
            "/watch": {},
            "/lookup": {"key": "k", "partition": "true"},
            "/plan": {"from": empty + 1},
            "/ranges": {"member": text(0)},
        }
        for ending, query in reads.items():
            async with run.case(f"{label}: GET {path}{ending}"):
                await run.send(Call(f"GET {path}{ending}", [NAME], query=query))
        async with run.case(f"{label}: a member's watch"):
            await run.send(Call(f"GET {member}/watch", [NAME, text(0)]))
        if not handoff:
            async with run.case(f"{label}: {FLOODED}"):
                for flooded in _flooded(first, run.is_short):
                    await run.send(flooded, EITHER)
            async with run.case(f"{label}: it is deleted"):
                await run.send(Call(f"DELETE {path}", [NAME]))
    async with run.case("the session of the members of a ring with named partitions is closed"):
        await run.send(Call("DELETE /v1/sessions/{id}", [session]))


async def transactions(run: Run) -> None:
    participants, path = texts(TransactionBounds.PARTICIPANTS), "/v1/transactions/{id}"
    await run.send(Call("PUT /v1/rings/{name}/members/{id}", ["guarded", NAME], {}))
    guard = {"ring": "guarded", "key": text(size=TransactionBounds.GUARD_KEY), "member": NAME}
    body = {
        "participants": participants,
        "timeout": DAY,
        "meta": META,
        "headers": {f"H{number:02}": text(size=125) for number in range(MAX_HEADERS)},
        "votes": {},
        "guards": [guard] * TransactionBounds.GUARDS,
        "callbacks": dict.fromkeys(
            participants[:2], run.callback_url.ljust(TransactionBounds.CALLBACK_URL, "a")
        ),
    }
    begin = Call("POST /v1/transactions", body=body)
    one_more = (
        {"participants": [*participants, "p"]},
        {"guards": [guard] * (TransactionBounds.GUARDS + 1)},
    )
    number = [(await limits(run, begin, *one_more))["id"]]
    callbacks = {NAME: run.callback_url}
    saga = {"participants": [NAME], "timeout": DAY, "ask": "in_order", "callbacks": callbacks}
    # In a body of its own: with the guards, this `meta` would leave no room for a flood.
    large = begin._replace(body={**saga, "meta": TRANSACTION_META})
    asking = [(await limits(run, large, {"meta": {"a": [*TRANSACTION_META["a"], []]}}))["id"]]
    failure = Call(f"POST {path}/failures", asking, {"participant": NAME, "error": NAME})
    await limits(run, failure, {"participant": LONG_NAME})
    result: dict[str, Any] = {"a": [[]] * (TransactionBounds.STEP_RESULT_BYTES // 3 - 3)}
    vote = {"participant": NAME, "vote": "commit", "result": result}
    await limits(run, Call(f"POST {path}/votes", asking, vote), {"participant": LONG_NAME})
    votes = dict.fromkeys(participants, "commit")
    longer = {"votes": {**votes, "p": "commit"}}
    await limits(run, Call(f"POST {path}/votes", number, {"votes": votes}), longer)
    await limits(run, Call(f"GET {path}", number))
    await listing(run, "GET /v1/transactions", prefix="")
    await limits(run, Call(f"POST {path}/commit", number))
    ack = Call(f"POST {path}/acks", number, {"participant": participants[0]})
    await limits(run, ack, {"participant": LONG_NAME})
    for action in ("retry", "forget"):
        await limits(run, Call(f"POST {path}/{action}", number))
    other = await run.send(begin._replace(body={**body, "callbacks": {}, "headers": {}}))
    await limits(run, Call(f"POST {path}/rollback", [other["id"]]))


async def claims(run: Run) -> None:
    """Measure the requests of a `Saga`, with the longest prefix and the most steps."""
    prefix, steps = text("steps/s/", MAX_PREFIX), texts(MAX_STEPS)
    participants = steps[: TransactionBounds.PARTICIPANTS]
    saga = {"participants": participants, "timeout": DAY, "ask": "in_order", "key": f"{prefix}k"}
    begin = Call("POST /v1/runs", body={**saga, "meta": TRANSACTION_META})
    number = (await limits(run, begin, {"participants": [*participants, "p"]}))["id"]
    session = (await run.send(Call("POST /v1/sessions", body={"ttl": DAY})))["id"]
    holder = {**OWNER, "prefix": prefix, "session": session, "steps": steps, "meta": META}
    one_more = ({"prefix": f"a{prefix}"}, {"steps": [*steps, "s"]}, {"meta": LONG_META})
    await limits(run, Call("POST /v1/runs:claim", body={**holder, "wait": 1}), *one_more)
    await listing(run, "GET /v1/workers")
    await listing(run, "GET /v1/transactions", problem="any", saga=NAME)
    result: dict[str, Any] = {"a": [[]] * (TransactionBounds.STEP_RESULT_BYTES // 3 - 3)}
    vote = {"token": 1, "participant": participants[0], "vote": "commit", "result": result}
    step = Call("POST /v1/transactions/{id}/steps", [number], {**holder, **vote, "next": True})
    await limits(run, step, *one_more)


async def keys(run: Run) -> None:
    path, value, count = "/v1/keys/{key}", json.loads(LARGEST_VALUE), KeyBounds.COMMIT_OPERATIONS
    put = Call(f"PUT {path}", [KEY], {"value": value, "ttl": DAY})
    await limits(run, put, {"value": [*value, 0]})
    await limits(run, put._replace(media=MSGPACK), {"value": [[]] * (KeyBounds.VALUE_BYTES - 1)})
    await limits(run, Call(f"GET {path}", [KEY]))
    await listing(run, "GET /v1/keys", prefix=KEY)
    await limits(run, Call("GET /v1/keys:watch", query={"since": 1}), {"prefix": LONG_KEY})
    names = [text(number, KeyBounds.KEY_BYTES) for number in range(count)]
    puts = [{"op": "put", "key": name, "value": [0] * 1_200} for name in names]
    conditions = [{"key": name, "version": 0} for name in names]
    # In two bodies: together, they would leave no room for a flood.
    checked = {"operations": [{"op": "add", "key": "n"}], "conditions": conditions}
    await limits(run, Call(COMMIT, body=checked), {"conditions": [*conditions, conditions[0]]})
    await limits(run, Call(COMMIT, body={"operations": puts}), {"operations": [*puts, puts[0]]})
    async with run.case(f"{COMMIT}: values with the most items"):
        zeros = [0] * (KeyBounds.VALUE_BYTES // 2 - 1)
        arrays: list[Any] = [[]] * FLOOD
        for values in ([zeros] * 7, [value] * 3, [arrays]):
            operations = [{**puts[0], "value": one} for one in values]
            await run.send(Call(COMMIT, body={"operations": operations}, media=MSGPACK), EITHER)
    await limits(run, Call(f"DELETE {path}", [KEY]))


async def etcd_keys(run: Run) -> None:
    """Measure the routes of etcd's protocol. Bytes in a body become base64."""

    async def post(path: str, body: dict[str, Any], *too_large: dict[str, Any]) -> Any:
        return await limits(run, Call(f"POST /v3/{path}", body=body), *too_large)

    for path in ("/version", "/health"):
        await limits(run, Call(f"GET {path}"))
    for path in ("cluster/member/list", "maintenance/status", "lease/leases", "kv/lease/leases"):
        await post(path, {"unknown": []})
    await post("maintenance/alarm", {"unknown": []})
    name, long_name = {"name": KEY.encode()[:NAME_BYTES]}, {"name": KEY.encode()}
    await post("lock/unlock", {"key": (await post("lock/lock", name, long_name))["key"]})
    value, long_value = {"value": LARGEST_VALUE}, {"value": LARGEST_VALUE + b" "}
    term = {"leader": (await post("election/campaign", name | value, long_value))["leader"]}
    await post("election/proclaim", term | value, long_value)
    await post("election/leader", name, long_name)
    await run.send(Call("POST /v3/election/proclaim", body=term))  # a watch reads one short line
    await post("election/observe", name, long_name)
    await post("election/resign", term)
    everything = {"key": b"\0", "range_end": b"\0"}
    put = {"key": KEY.encode(), "value": LARGEST_VALUE, "prev_kv": True}
    await post("kv/put", put, {"key": LONG_KEY.encode()}, {"value": LARGEST_VALUE + b" "})
    await post("kv/range", {**everything, "sort_target": "VALUE"}, {"limit": 1 << 63})
    puts = [{"request_put": {**put, "key": b"%d" % number}} for number in range(2)]
    reads = [{"request_range": {**everything, "keys_only": True, "limit": 1}}] * (
        KeyBounds.COMMIT_OPERATIONS - len(puts)
    )
    await post("kv/txn", {"success": [*reads, *puts]}, {"success": [*reads, *puts, reads[0]]})
    await post("watch", {"create_request": {**everything, "start_revision": 1}})
    await post("kv/deleterange", {**everything, "prev_kv": True}, {"key": ""})
    await post("kv/compaction", {"revision": 2}, {"revision": 1 << 62})
    for path in ("lease", "kv/lease"):
        lease = {"ID": (await post("lease/grant", {"TTL": DAY}, {"TTL": DAY + 1}))["ID"]}
        await post("lease/keepalive", lease, {"ID": 1 << 63})
        await post(f"{path}/timetolive", {**lease, "keys": True}, {"ID": 1 << 63})
        await post(f"{path}/revoke", lease, {"ID": 1 << 63})


async def simple(run: Run) -> None:
    fields = {"key": text("simple"), "expire": DAY, "value": NAME}
    await limits(run, Call("GET /lock", query=fields), {"key": LONG_NAME})
    await limits(run, Call("POST /transaction", body=fields), {"key": LONG_NAME})
    async with run.case(f"POST /transaction: {FLOODED}"):
        form = b"key=" + b"%41" * (FLOOD // 3)
        media = "application/x-www-form-urlencoded"
        await run.send(Call("POST /transaction", body=form, media=media), REJECTION)


async def dtm(run: Run) -> None:
    path, count = "/api/dtmsvr", DtmBounds.DTM_BRANCHES
    await limits(run, Call(f"GET {path}/newGid"))
    size = (DtmBounds.DTM_BYTES - (16 << 10)) // count
    body = {"steps": [{}] * count, "payloads": [text(size=size)] * count, "branch_headers": {}}
    one_more: dict[str, Any] = {"steps": [{}] * (count + 1)}
    orders = {step: list(range(step)) for step in range(1, count)}
    custom = json.dumps({"concurrent": True, "orders": orders})
    saga = {**body, "gid": "saga", "trans_type": "saga", "custom_data": custom}
    await limits(run, Call(f"POST {path}/submit", body=saga), one_more)
    async with run.case(f"POST {path}/submit: {FLOODED}"):
        custom = json.dumps({"orders": {1: [0] * (FLOOD // 3)}})
        await run.send(Call(f"POST {path}/submit", body={**saga, "custom_data": custom}), EITHER)
    await limits(run, Call(f"GET {path}/query", query={"gid": "saga"}), {"gid": LONG_NAME})
    message = {**body, "gid": "msg", "trans_type": "msg", "query_prepared": run.callback_url}
    await limits(run, Call(f"POST {path}/prepare", body=message), one_more)
    await limits(run, Call(f"POST {path}/abort", body=message), {"gid": LONG_NAME})
    for route in ("registerBranch", "registerTccBranch", "registerXaBranch"):
        tcc = {"gid": route, "trans_type": "tcc"}
        await run.send(Call(f"POST {path}/prepare", body=tcc))
        branch = {**tcc, "branch_id": NAME, "data": text(size=DtmBounds.DTM_BYTES - 1_024)}
        too_large = {"data": text(size=DtmBounds.DTM_BYTES + 1)}
        await limits(run, Call(f"POST {path}/{route}", body=branch), too_large)


async def access(run: Run) -> None:
    """Measure the routes of access control, which stays on afterwards."""
    begin = Call("POST /v1/access:begin", body={"identity": "admin"})
    credential = (await limits(run, begin, {"identity": LONG_NAME}))["credential"]
    run.headers["Authorization"] = admin = f"Bearer {credential}"
    rules = [
        {"verb": "write", "kind": "*", "prefix": text("x", size)}
        for size in range(1, AccessBounds.RULES + 1)
    ]
    put_role, roles = "PUT /v1/roles/{name}", texts(AccessBounds.ROLES_OF_ONE)
    await limits(run, Call(put_role, [NAME], {"rules": rules}), {"rules": [*rules, rules[0]]})
    async with run.case("64 roles of 256 rules are created"):
        await run.together(Call(put_role, [role], {"rules": rules}) for role in roles[:-1])
        await run.send(Call(put_role, roles[-1:], {"rules": [{"verb": "write", "kind": "*"}]}))
    identity = Call("PUT /v1/identities/{name}", [NAME], {"roles": roles})
    await limits(run, identity, {"roles": [*roles, NAME]})
    issued = await limits(run, Call("POST /v1/identities/{name}/credentials", [NAME]))
    run.headers["Authorization"] = f"Bearer {issued['credential']}"
    await limits(run, Call("GET /v1/access"))
    async with run.case("64 locks are checked against 64 roles"):
        body = {
            **OWNER,
            "ttl": 1,
            "names": [text(f"{n}y") for n in range(LockBounds.LOCKS_AT_ONCE)],
        }
        await run.send(Call("POST /v1/locks:acquire", body=body))
    async with run.case("the holdings of a full session are checked against 64 roles"):
        session = (await run.send(Call("POST /v1/sessions", body={"ttl": DAY})))["id"]
        for batch in range(
            1 if run.is_short else SessionBounds.HOLDINGS // LockBounds.LOCKS_AT_ONCE
        ):
            names = [text(f"{batch}-{n}y") for n in range(LockBounds.LOCKS_AT_ONCE)]
            held = {**OWNER, "session": session, "names": names}
            await run.send(Call("POST /v1/locks:acquire", body=held))
        await run.send(Call("GET /v1/sessions/{id}/holdings", [session]))
    run.headers["Authorization"] = admin
    login = Call("POST /v3/auth/authenticate", body={"name": "admin", "password": credential})
    await limits(run, login, {"name": LONG_NAME})
    await listing(run, "GET /v1/roles")
    await listing(run, "GET /v1/identities")
    await limits(run, Call("DELETE /v1/credentials/{id}", [issued["credential"].partition(".")[0]]))
    await limits(run, Call("DELETE /v1/identities/{name}", [NAME]))
    await limits(run, Call("DELETE /v1/roles/{name}", [NAME]))


async def members(run: Run) -> None:
    """Measure the routes that change the cluster, which has two nodes afterwards."""
    await limits(run, Call("POST /v1/cluster/transfer", body={}), {"to": LONG_NAME})
    run.find_leader()
    await limits(run, Call("DELETE /v1/cluster/members/{id}", [run.stop_follower()]))


SECTIONS = (
    *(sessions, locks, elections, slots, rings, partitions, transactions, claims, keys),
    *(etcd_keys, simple, dtm, stream, node, access, members),
)
