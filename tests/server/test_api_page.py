"""Check that docs/reference/api.md lists exactly the routes and errors that exist."""

import re
from itertools import product
from pathlib import Path

from raftcoord.errors import ERRORS, NodeError
from raftcoord.server.app import ALL

PAGE = (Path(__file__).parents[2] / "docs" / "reference/api.md").read_text()


def test_every_route_is_on_the_page() -> None:
    """A line such as `GET PUT /a/b|c` stands for four routes; `/lock` is in an example."""
    listed = re.findall(r"`(GET|POST) (/lock|/transaction)\b", PAGE)
    for methods, stem, endings in re.findall(r"^    ([A-Z ]+) (\S*[/:])(\S*)$", PAGE, re.M):
        listed += product(methods.split(), [stem + ending for ending in endings.split("|")])
    assert set(listed) == {(route.method, route.path) for route in ALL}


def test_every_line_of_a_table_has_its_columns() -> None:
    """A `|` inside a cell would split it."""
    for table in re.findall(r"(?:^\|.*\n)+", PAGE, re.M):
        assert len({line.count("|") for line in table.splitlines()}) == 1, table


def test_every_error_is_on_the_page() -> None:
    rows = re.findall(r"^\| ([`a-z, -]+) \| (\d+) \|", PAGE, re.M)
    listed = {slug: status for slugs, status in rows for slug in re.findall(r"[a-z-]+", slugs)}
    answered = {s: e for s, e in ERRORS.items() if not issubclass(e, NodeError)}
    assert listed == {slug: str(error.status) for slug, error in answered.items()}
