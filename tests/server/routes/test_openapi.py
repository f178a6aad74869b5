"""/openapi.json matches the input of the routes. `contract` checks their responses."""

import json
import re
from pathlib import Path
from typing import Any

import pytest

from raftcoord.server.app import ALL
from raftcoord.server.handling.router import Route
from raftcoord.server.routes.openapi import document
from tests.server.harness import in_loop, served

PAGE = (Path(__file__).parents[3] / "docs" / "api.md").read_text()


def named(route: Route) -> str:
    return f"{route.method} {route.path}"


@in_loop
async def test_it_is_served() -> None:
    async with served() as server:
        reply = await server.get("/openapi.json")
    assert reply.json() == json.loads(json.dumps(document(ALL)))
    assert set(reply.json()["paths"]) == {route.path for route in ALL}


@pytest.mark.parametrize("route", ALL, ids=named)
@in_loop
async def test_it_names_the_fields_that_a_route_reads(route: Route) -> None:
    path = re.sub(r"{\w+}", "1", route.path)
    if route.path == "/v1/stream":
        return  # it needs a WebSocket handshake
    async with served() as server:
        reply = (await server.request(route.method, f"{path}?strange=1", {})).json()
        assert reply["field"] == "strange"
        assert reply["allowed"] == (", ".join(route.query) or "no fields")
        if route.body is not None:
            reply = (await server.request(route.method, path, {"strange": 1})).json()
            assert reply["field"] == "strange"
            assert reply["allowed"] == (", ".join(route.body.allowed) or "no fields")


@pytest.mark.parametrize("route", [one for one in ALL if one.body], ids=named)
def test_every_body_field_has_a_description(route: Route) -> None:
    operation = document(ALL)["paths"][route.path][route.method.lower()]
    schema: dict[str, Any] = operation["requestBody"]["content"]["application/json"]["schema"]
    assert all("description" in field for field in schema["properties"].values())


def test_operations_have_summaries_and_stable_ids() -> None:
    """Generated clients use the ids, so moving a handler to another module must not change them."""
    operations = [one for methods in document(ALL)["paths"].values() for one in methods.values()]
    assert all(one["summary"] for one in operations)
    assert {one["operationId"].partition(".")[0] for one in operations} == {
        *("access", "bundles", "cluster", "console", "elections", "locks", "metrics", "once"),
        *("openapi", "ring_lookups", "ring_shares", "ring_spans", "rings", "sessions", "simple"),
        *("snapshot", "status", "stream", "transactions", "watch", "budget", "keys"),
    }


def test_the_manual_lists_the_same_fields() -> None:
    """Compare the fields of those bodies that the manual lists."""
    lines = re.findall(r"^\| `(\w+) (\S+)` \| ?(.*?) ?\| (.*?) \|$", PAGE, re.M)
    documented = {
        f"{method} {path}": (request, response) for method, path, request, response in lines
    }
    for route in ALL:
        request, response = documented[named(route)]
        if route.body is not None and re.fullmatch(r"`\{[\w?, ]+\}`", request):
            assert set(re.findall(r"\w+", request)) == set(route.body.schema.__struct_fields__)
        if route.response is not None and re.match(r"`\{[\w?, ]+\}`", response):
            (listed,) = re.findall(r"^`\{([\w?, ]+)\}`", response)
            fields = route.response.__annotations__
            assert set(re.findall(r"\w+", listed)) <= set(fields), named(route)
            assert set(re.findall(r"(\w+)(?:,|$)", listed)) == route.response.__required_keys__
