"""The Python reference covers the public API, and each field and method has a description."""

import inspect
import re
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name
from typing import is_typeddict

import pytest

import raftcoord.client
from raftcoord import errors
from tests.project.runner import ROOT

FOLDER = ROOT / "docs/reference/python"
CLIENT_CLASSES = [
    value
    for value in map(vars(raftcoord.client).get, raftcoord.client.__all__)
    if inspect.isclass(value)
]


def entries() -> list[tuple[str, Path]]:
    """Return each name that has a section in the reference, and the file that it links to."""
    found = []
    for page in FOLDER.glob("*.md"):
        for entry in page.read_text().split("\n### ")[1:]:
            name = entry.split("`")[1].rpartition(".")[2]
            link = re.search(r"^\[Source\]\((.*)\)$", entry, re.M)
            assert link, f"{name} in {page.name} has no link to its source"
            found.append((name, (FOLDER / link[1]).resolve()))
    return found


def section(page: str, name: str) -> str:
    """Return the text from the heading of a class or method to the next heading."""
    return (FOLDER / page).read_text().split(f" `{name}`\n\n")[1].split("\n##")[0]


@pytest.mark.parametrize(
    "module", ["client", "simple", "testing", "hashring", "contrib.sql", "contrib.postgres"]
)
def test_every_exported_name_is_in_the_reference(module: str) -> None:
    """Objects are compared, so an alias counts, and another class of the same name does not."""
    names = import_module(f"raftcoord.{module}").__all__
    described = [
        resolve_name(
            ".".join([*source.relative_to(ROOT).with_suffix("").parts, name]).replace(
                ".__init__", ""
            )
        )
        for name, source in entries()
        if name in names
    ]
    paths = [f"raftcoord.{module}:{name}" for name in names]
    assert [path for path in paths if resolve_name(path) not in described] == []


def test_every_error_is_in_the_reference() -> None:
    assert {error.__name__ for error in errors.ERRORS.values()} <= dict(entries()).keys()


def test_every_name_links_to_the_file_that_defines_it() -> None:
    for name, source in entries():
        assert re.search(rf"^(class |def |async def )?{name}( =|[(:])", source.read_text(), re.M), (
            name
        )


def test_every_public_method_of_the_clients_is_in_the_reference() -> None:
    pages = "".join(page.read_text() for page in FOLDER.glob("*.md"))
    methods = {
        f"{kind.__name__}.{name}"
        for kind in CLIENT_CLASSES
        if not issubclass(kind, Exception)
        for name, member in inspect.getmembers(kind)
        if inspect.isfunction(function := getattr(member, "fget", member))
        if not name.startswith("_") and function.__module__.startswith("raftcoord")
    }
    assert methods - set(re.findall(r"^#### `(.*)`", pages, re.M)) == set()


def test_signatures_show_what_the_caller_passes_and_gets() -> None:
    assert "(**options: Unpack[WaitOptions]) -> Grant\n" in section("locks.md", "Lock.acquire")
    assert "async def acquire(" in section("asyncio.md", "AsyncLock.acquire")
    assert "-> AsyncContextManager[Step]" in section("contrib.md", "async_step")
    assert re.search(r"retry_timeout: .* = 10\.0,", section("client.md", "Client"))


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
