"""Requests in the shape of each of dtm's clients, and the requests to branches that follow.

The shapes follow the clients' sources at these commits:

- Go: dtm-labs/dtm 18146ee
- Python: dtm-labs/dtmcli-py 7237de6
- Node.js: dtm-labs/dtmcli-node b6025cf
- Java: dtm-labs/dtmcli-java d7d3eab
- C#: dtm-labs/client-csharp ebb10f1
- PHP: dtm-php/dtm-client fc47f4c, dtm-labs/dtmcli-php 308ac13
"""

import asyncio
import json
from typing import Any, NamedTuple

import pytest
from yarl import URL

from raftcoord.machine.successor import Successor
from tests.server.saga_callbacks.dtm_helpers import CHECK, Dtm, with_dtm

A = {"action": "http://r/a", "compensate": "http://r/undo-a"}
B = {"action": "http://r/b", "compensate": "http://r/undo-b"}
STEPS = {"steps": [A, B], "payloads": ["1", "2"]}
MESSAGE = {"steps": [{"action": "http://r/a"}], "payloads": ["1"]}
BRANCH = {"data": "1", "confirm": "http://r/a", "cancel": "http://r/undo-a"}


class Client(NamedTuple):
    """The habits of one client.

    Args:
        always: fields that it sends with prepare, submit and abort even if its user set none.
        register: its route for a TCC branch.
        branch: fields that it adds to that request.
    """

    always: dict[str, Any]
    headers: dict[str, str]
    register: str = "registerBranch"
    branch: dict[str, Any] = {"branch_id": "01"}  # noqa: RUF012


def zeros(names: str) -> dict[str, int]:
    return dict.fromkeys(names.split(), 0)


def nulls(names: str) -> dict[str, None]:
    return dict.fromkeys(names.split())


OLD_BRANCH = {"branch_id": "01", "status": "prepared", "try": "http://elsewhere/try"}
CLIENTS = {
    "go": Client({"concurrent": False, "protocol": ""}, {"Accept-Encoding": "gzip"}),
    "python": Client(
        nulls("custom_data query_prepared protocol")
        | zeros("timeout_to_fail retry_interval")
        | {"steps": [], "payloads": [], "passthrough_headers": [], "branch_headers": {}}
        | {"wait_result": False, "concurrent": False, "request_timeout": 8},
        {"Accept": "*/*", "Accept-Encoding": "gzip, deflate"},
        branch={"branch_id": "0101", "status": "prepared"},
    ),
    "node": Client(
        {"steps": [], "payloads": []},
        {"Accept": "application/json, text/plain, */*"},
        "registerTccBranch",
        OLD_BRANCH,
    ),
    "java": Client(
        {"subType": None, "custom_data": None, "wait_result": False}
        | zeros("timeout_to_fail retry_interval")
        | {"passthrough_headers": [], "branch_headers": {}},
        {"Accept": "*/*", "Content-Type": "application/json;charset=UTF-8"},
        branch={"subType": "tcc", "branch_id": "01", "status": "prepared"},
    ),
    "csharp": Client(
        nulls("custom_data branch_headers steps payloads query_prepared protocol rollback_reason")
        | zeros("timeout_to_fail request_timeout retry_interval retry_limit retry_count")
        | {"wait_result": False},
        {},
    ),
    "php": Client({"branch_id": "", "sub_branch_id": 1, "op": "try", "dtm": None}, {}),
    "php-old": Client({}, {}, "registerTccBranch", OLD_BRANCH | {"branch_id": "10"}),
}


async def post(dtm: Dtm, client: Client, route: str, kind: str, fields: dict[str, Any]) -> None:
    always = {} if route.startswith("register") else client.always
    body = {"gid": "g", "trans_type": kind, **always, **fields}
    headers = {"Content-Type": "application/json", **client.headers}
    data = json.dumps(body, indent=2).replace("/", "\\/").encode()  # as C# and PHP do
    reply = await dtm.request("POST", f"/api/dtmsvr/{route}", data, headers)
    assert (reply.status, reply.json()) == (200, {"dtm_result": "SUCCESS"})


@pytest.mark.parametrize("client", CLIENTS.values(), ids=CLIENTS)
@pytest.mark.parametrize(
    ("kind", "routes", "fields", "expected"),
    [
        ("saga", "submit", STEPS, "a b succeed"),
        ("tcc", "prepare register submit", {}, "a succeed"),
        ("tcc", "prepare register abort", {}, "undo-a failed"),
        ("msg", "submit", MESSAGE, "a succeed"),
        ("msg", "prepare submit", MESSAGE | CHECK, "a succeed"),
        ("msg", "prepare abort", MESSAGE | CHECK, "failed"),
    ],
)
def test_defaults(
    client: Client, kind: str, routes: str, fields: dict[str, Any], expected: str
) -> None:
    @with_dtm
    async def run(dtm: Dtm) -> None:
        for route in routes.split():
            if route == "register":
                await post(dtm, client, client.register, kind, BRANCH | client.branch)
            else:
                await post(dtm, client, route, kind, fields)
        assert await dtm.after() == expected

    run()


def concurrent(orders: Any) -> dict[str, Any]:
    return {"custom_data": json.dumps({"orders": orders, "concurrent": True})}


@pytest.mark.parametrize(
    ("client", "kind", "fields", "expected"),
    [
        pytest.param("go", "saga", concurrent({"1": None}), "a=1 b=2", id="nil-predecessors"),
        pytest.param("go", "saga", concurrent({"0": [1]}), "b=2 a=1", id="later-predecessor"),
        pytest.param("php", "saga", concurrent(None), "a=1 b=2", id="null-orders"),
        pytest.param("php", "saga", concurrent([]), "a=1 b=2", id="array-for-orders"),
        pytest.param("php", "saga", {"branch_headers": []}, "a=1 b=2", id="array-for-headers"),
        pytest.param("php", "msg", concurrent({"5": [4]}), "a=1 b=2", id="leftover-orders"),
        pytest.param(
            "php", "saga", {"query_prepared": "ftp://x"}, "a=1 b=2", id="leftover-query-prepared"
        ),
        pytest.param(
            "php", "msg", {"steps": [A | {"compensate": "x"}, B]}, "a=1 b=2", id="leftover-undo"
        ),
        pytest.param("node", "saga", {"payloads": [None, "2"]}, "a= b=2", id="undefined-payload"),
        pytest.param("node", "msg", {"request_timeout": 5_000}, "a=1 b=2", id="timeout-in-ms"),
        pytest.param("csharp", "saga", {"steps": [None, B]}, "b=2", id="null-step"),
        pytest.param(
            "csharp", "saga", {"steps": [nulls("action compensate"), B]}, "b=2", id="null-urls"
        ),
        pytest.param("java", "saga", {"branch_headers": {"A": None}}, "a=1 b=2", id="null-header"),
        pytest.param("java", "saga", {"passthrough_headers": ["A"]}, "a=1 b=2", id="passthrough"),
        pytest.param("go", "msg", {"retry_limit": 3}, "a=1 b=2", id="retry-limit-of-message"),
        pytest.param("go", "saga", {"retry_limit": -1}, "a=1 b=2", id="negative-retry-limit"),
        pytest.param("go", "saga", {"retry_limit": 1 << 62}, "a=1 b=2", id="huge-retry-limit"),
        pytest.param("go", "saga", {"PayLoads": ["3", "4"]}, "a=3 b=4", id="name-in-other-case"),
    ],
)
def test_values(client: str, kind: str, fields: dict[str, Any], expected: str) -> None:
    @with_dtm
    async def run(dtm: Dtm) -> None:
        await post(dtm, CLIENTS[client], "submit", kind, STEPS | fields)
        await asyncio.sleep(1)
        assert " ".join(f"{URL(one.url).name}={one.body.decode()}" for one in dtm.sent) == expected
        assert (await dtm.query())["transaction"]["status"] == "succeed"

    run()


@with_dtm
async def test_names_in_another_case_count_after_a_byte_order_mark(dtm: Dtm) -> None:
    body = {"gid": "g", "trans_type": "saga", "Steps": [A, B], "payloads": ["1", "2"]}
    await dtm.request("POST", "/api/dtmsvr/submit", json.dumps(body).encode("utf-8-sig"))
    assert await dtm.after() == "a b succeed"


@with_dtm
async def test_a_later_predecessor_is_compensated_last(dtm: Dtm) -> None:
    dtm.responses["do1"] = (409,)
    await dtm.call("submit", "saga", 3, **concurrent({"0": [2], "2": [1]}))
    assert await dtm.after() == "do2 do3 do1 undo1 undo3 undo2 failed"


@with_dtm
async def test_query_skips_other_parameters(dtm: Dtm) -> None:
    await dtm.call("submit", "saga", gid="a b")
    reply = await dtm.request("GET", "/api/dtmsvr/query?xgid=1&flag&gid=a%20b&trans_type=saga")
    assert reply.json()["transaction"]["status"] == "succeed"
    assert (await dtm.request("GET", "/api/dtmsvr/query?xgid=1")).status == 400


@with_dtm
async def test_csharp_can_read_a_reason_with_the_word_failure(dtm: Dtm) -> None:
    await dtm.call("prepare", "tcc")
    await dtm.call("abort", "tcc", rollback_reason="\\FAILURE")
    reply = await dtm.request("GET", "/api/dtmsvr/query?gid=g")
    assert b"FAILURE" not in reply.body
    assert reply.json()["transaction"]["rollback_reason"] == "\\FAILURE"


@with_dtm
async def test_csharp_can_read_an_id_after_a_restore(dtm: Dtm) -> None:
    successor = Successor()
    successor.restore(dtm.machine.pack())
    dtm.restart(successor.found_cluster("old"))
    await dtm.call("submit", "saga")
    assert (await dtm.query())["transaction"]["id"] < 1 << 31
