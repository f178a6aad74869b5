"""No part of /openapi.json has a form that breaks client generators."""

from collections.abc import Iterator
from typing import Any

import pytest

from raftcoord.errors import Malformed
from raftcoord.server.app import ALL
from tests.server.openapi_document import document

Objects = dict[str, dict[str, Any]]


def walk(value: Any, path: str = "#") -> Iterator[tuple[str, Any]]:
    """Yield a JSON value and all values in it, each after its path."""
    yield path, value
    if isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from walk(item, f"{path}/{key}")


@pytest.fixture(scope="module")
def objects() -> Objects:
    return {path: value for path, value in walk(document(ALL)) if isinstance(value, dict)}


def test_every_reference_resolves(objects: Objects) -> None:
    """This includes those outside `$ref`, such as a discriminator's mapping."""
    texts = {value for _, value in walk(document(ALL)) if isinstance(value, str)}
    assert {text for text in texts if text.startswith("#/")} - objects.keys() == set()


@pytest.mark.parametrize(("kind", "expected"), [("integer", "int64"), ("number", "double")])
def test_every_number_has_64_bits(objects: Objects, kind: str, expected: str) -> None:
    for path, schema in objects.items():
        assert schema.get("type") != kind or schema.get("format") == expected, path


def test_every_enum_has_a_type(objects: Objects) -> None:
    assert [path for path, one in objects.items() if "enum" in one and "type" not in one] == []


def test_no_default_is_null(objects: Objects) -> None:
    assert [path for path, one in objects.items() if ("default", None) in one.items()] == []


def test_free_form_objects_and_errors_allow_further_fields(objects: Objects) -> None:
    for path, schema in objects.items():
        if schema.get("type") == "object":
            assert schema.get("properties") or schema.get("additionalProperties"), path
    assert objects["#/components/schemas/Problem"]["additionalProperties"] is True


def test_no_message_has_a_choice_of_media_types(objects: Objects) -> None:
    """A generated Java client would accept all of them, but parses only JSON."""
    assert [path for path, one in objects.items() if len(one.get("content", ())) > 1] == []


def test_a_body_is_required_exactly_if_the_route_rejects_an_empty_one() -> None:
    for route in ALL:
        if route.body is not None:
            operation = document(ALL)["paths"][route.path][route.method.lower()]
            try:
                route.body.decode(b"", msgpack=False)
            except Malformed:
                assert operation["requestBody"]["required"], route.path
            else:
                assert not operation.get("requestBody", {}).get("required"), route.path
