"""/openapi.json matches the input of the routes. `contract` checks their responses."""

import re
from pathlib import Path
from typing import Any

import pytest

from raftcoord.server.api.router import Route
from raftcoord.server.app import ALL
from raftcoord.server.routes.openapi import document
from tests.server.harness import in_loop, served

PAGE = (Path(__file__).parents[2] / "docs" / "api.md").read_text()


def named(route: Route) -> str:
    return f"{route.method} {route.path}"


@in_loop
async def test_it_is_served() -> None:
    async with served() as house:
        reply = await house.get("/openapi.json")
    assert reply.json() == document(ALL)
    assert set(reply.json()["paths"]) == {route.path for route in ALL}


@pytest.mark.parametrize("route", ALL, ids=named)
@in_loop
async def test_it_names_the_fields_that_a_route_reads(route: Route) -> None:
    path = re.sub(r"{\w+}", "1", route.path)
    if route.path == "/v1/stream":
        return  # it needs a WebSocket handshake
    async with served() as house:
        reply = (await house.request(route.method, f"{path}?strange=1", {})).json()
        assert reply["field"] == "strange"
        assert reply["allowed"] == (", ".join(route.query) or "no fields")
        if route.body is not None:
            reply = (await house.request(route.method, path, {"strange": 1})).json()
            assert reply["field"] == "strange"
            assert reply["allowed"] == (", ".join(route.body.allowed) or "no fields")


@pytest.mark.parametrize("route", [one for one in ALL if one.body], ids=named)
def test_each_field_of_a_body_says_what_it_may_be(route: Route) -> None:
    operation = document(ALL)["paths"][route.path][route.method.lower()]
    schema: dict[str, Any] = operation["requestBody"]["content"]["application/json"]["schema"]
    assert all("description" in field for field in schema["properties"].values())


def test_the_page_says_the_same_of_bodies_and_answers() -> None:
    """Compare the fields of those bodies that the manual lists."""
    lines = re.findall(r"^\| `(\w+) (\S+)` \| ?(.*?) ?\| (.*?) \|$", PAGE, re.M)
    said = {f"{method} {path}": (asked, answered) for method, path, asked, answered in lines}
    for route in ALL:
        asked, answered = said[named(route)]
        if route.body is not None and re.fullmatch(r"`\{[\w?, ]+\}`", asked):
            assert set(re.findall(r"\w+", asked)) == set(route.body.shape.__struct_fields__)
        if route.answer is not None and re.match(r"`\{[\w?, ]+\}`", answered):
            (listed,) = re.findall(r"^`\{([\w?, ]+)\}`", answered)
            fields = route.answer.__annotations__
            assert set(re.findall(r"\w+", listed)) <= set(fields), named(route)
            assert set(re.findall(r"(\w+)(?:,|$)", listed)) == route.answer.__required_keys__
