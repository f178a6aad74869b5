"""/openapi.json matches the input of the routes. `contract` checks their responses."""

import json
import re
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from raftcoord.server.app import ALL
from raftcoord.server.handling.problems import Problem
from raftcoord.server.handling.route import Route
from tests.server.harness import in_loop, served
from tests.server.openapi_document import document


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
        assert reply["allowed"] == (", ".join(route.query.parameters) or "no fields")
        if route.body is not None:
            reply = (await server.request(route.method, path, {"strange": 1})).json()
            assert reply["field"] == "strange"
            assert reply["allowed"] == (", ".join(route.body.allowed) or "no fields")


@in_loop
async def test_it_offers_an_idempotency_key_for_the_writes_that_accept_one() -> None:
    header = "Idempotency-Key"
    async with served() as server:
        for route in ALL:
            is_accepted = route.method != "GET" and not route.is_query
            if is_accepted:
                path = re.sub(r"{\w+}", "1", route.path)
                reply = await server.request(route.method, path, {}, {header: named(route)})
                is_accepted = reply.json().get("field") != header
            parameters = document(ALL)["paths"][route.path][route.method.lower()]["parameters"]
            assert (header in [one["name"] for one in parameters]) == is_accepted, named(route)


def fields_in(schema: Any) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the name and schema of each field, at any depth."""
    if isinstance(schema, dict):
        yield from schema.get("properties", {}).items()
        schema = list(schema.values())
    for part in schema if isinstance(schema, list) else ():
        yield from fields_in(part)


def test_every_request_field_and_parameter_has_a_meaning() -> None:
    """The allowed values alone are none. An operation's `op` is explained by its struct."""
    unexplained = set()
    for route in ALL:
        operation = document(ALL)["paths"][route.path][route.method.lower()]
        parameters = [(one["name"], one) for one in operation["parameters"]]
        for name, about in (*parameters, *fields_in(operation.get("requestBody"))):
            if name != "op" and not about.get("description", "").partition(" Allowed:")[0]:
                unexplained.add(f"{named(route)}: {name}")
    assert not unexplained, "see raftcoord/validation/meanings.py"


def test_a_note_has_the_meaning_and_the_allowed_values_of_an_inherited_field() -> None:
    begin = document(ALL)["paths"]["/v1/transactions"]["post"]
    note = dict(fields_in(begin["requestBody"]))["retry_interval"]["description"]
    assert re.fullmatch(r"Seconds [^\n]+ Default: 1\. Allowed: seconds, 0\.01 to 86400\.", note)


def test_no_two_response_types_have_the_same_name() -> None:
    """One would replace the other in the document."""
    responses = [route.response for route in ALL if route.response is not None]
    _, distinct = msgspec.json.schema_components([*responses, Problem])
    assert len(distinct) == len(document(ALL)["components"]["schemas"])


def test_every_duration_and_fraction_in_a_response_has_a_meaning() -> None:
    for schema, parts in document(ALL)["components"]["schemas"].items():
        for name, about in parts["properties"].items():
            assert "description" in about or '"number"' not in json.dumps(about), (schema, name)


def test_summaries_do_not_repeat_the_lists_of_fields() -> None:
    assert not re.findall(r"\b(?:Attributes|Args|Query):.{40}", json.dumps(document(ALL)))


def test_operations_have_summaries_and_stable_ids() -> None:
    """Generated clients use the ids, so moving a handler to another module must not change them."""
    operations = [one for methods in document(ALL)["paths"].values() for one in methods.values()]
    assert all(one["summary"] for one in operations)
    assert {one["operationId"].partition(".")[0] for one in operations} == {
        *("access", "bundles", "cluster", "console", "elections", "locks", "metrics", "once"),
        *("openapi", "ring_lookups", "ring_shares", "ring_spans", "rings", "sessions", "simple"),
        *("snapshot", "status", "stream", "transactions", "watch", "budget", "keys", "workers"),
    }
