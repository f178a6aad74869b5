"""Check that the manual lists exactly the routes and errors that exist."""

import re

import pytest

from raftcoord.errors import ERRORS, NodeError
from raftcoord.server.app import ALL
from tests.project.reference_pages import FOLDER


def test_every_route_is_on_the_page() -> None:
    listed = re.findall(r"^### `(\w+) (\S+)`", (FOLDER / "routes-generated.md").read_text(), re.M)
    assert set(listed) == {(route.method, route.path) for route in ALL}


@pytest.mark.parametrize("page", ["api.md", "errors.md", "routes-generated.md"])
def test_every_line_of_a_table_has_its_columns(page: str) -> None:
    """A `|` inside a cell would split it."""
    for table in re.findall(r"(?:^\|.*\n)+", (FOLDER / page).read_text(), re.M):
        assert len({line.count("|") for line in table.splitlines()}) == 1, table


def test_every_error_is_on_the_page() -> None:
    rows = re.findall(r"^\| `([a-z-]+)`\S+ \| (\d+) \|", (FOLDER / "errors.md").read_text(), re.M)
    assert dict(rows) == {
        slug: str(error.exit_code if issubclass(error, NodeError) else error.status)
        for slug, error in ERRORS.items()
    }
