"""The Python reference covers the public API, and each field and method has a description."""

import inspect
import re
from importlib import import_module
from pkgutil import resolve_name
from typing import is_typeddict

import pytest

import raftcoord.client
from raftcoord import errors
from tests.project.runner import ROOT

CLIENT_CLASSES = [
    value
    for value in map(vars(raftcoord.client).get, raftcoord.client.__all__)
    if inspect.isclass(value)
]


@pytest.mark.parametrize("module", ["client", "simple", "testing", "hashring", "contrib.postgres"])
def test_every_exported_name_is_in_the_reference(module: str) -> None:
    pages = "".join(page.read_text() for page in (ROOT / "docs/reference/python").glob("*.md"))
    listed = set(re.findall(r"^::: (\S+)", pages, re.M))
    assert errors.__name__ in listed
    paths = {f"raftcoord.{module}.{name}" for name in import_module(f"raftcoord.{module}").__all__}
    described = [*vars(errors).values(), *map(resolve_name, listed & paths)]  # also under an alias
    assert [path for path in paths if resolve_name(path) not in described] == []


def test_every_name_links_to_the_file_that_defines_it() -> None:
    for page in (ROOT / "docs/reference/python").glob("*.md"):
        for entry in page.read_text().split("\n::: ")[1:]:
            name = entry.split()[0].rpartition(".")[2]
            link = re.search(r"^\[Source\]\((.*)\)$", entry, re.M)
            assert link, f"{name} in {page.name} has no link to its source"
            source = page.parent / link[1]
            definition = rf"^(class |def |async def )?{name}( =|[(:])"
            assert source.stem == name or re.search(definition, source.read_text(), re.M), name


def test_every_option_and_result_field_is_described() -> None:
    kinds = list(filter(is_typeddict, CLIENT_CLASSES))
    assert raftcoord.client.LockOptions in kinds
    for kind in kinds:
        # A docstring may refer to another type for the inherited fields.
        described, texts = set(), [kind.__doc__]
        for text in texts:
            described.update(re.findall(r"^ +(\w+): ", text, re.M))
            others = re.findall(r"besides `(\w+)`", text)
            texts += [getattr(raftcoord.client, name).__doc__ for name in others]
        assert set(kind.__annotations__) <= described, kind


def test_every_public_method_of_the_clients_has_a_docstring() -> None:
    undocumented = [
        f"{kind.__name__}.{name}"
        for kind in CLIENT_CLASSES
        for name, member in inspect.getmembers(kind)
        if inspect.isfunction(member) or isinstance(member, property)
        if not name.startswith("_") and not inspect.getdoc(member)
    ]
    assert undocumented == []
