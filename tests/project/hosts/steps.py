"""The numbered steps of a page, with their hosts and code blocks."""

import re
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent

from tests.project.runner import ROOT

DOCS = ROOT / "docs"
_BLOCK = re.compile(r"^ *```(sh|toml)\n(.*?)^ *```", re.M | re.S)


@dataclass(frozen=True)
class Step:
    """A step that has code.

    Attributes:
        place: the bold words with which it starts, such as "each host" in "**On each host,**".
        blocks: language and text of each code block.
        files: the files in docs/deploy that it links to.
    """

    place: str
    blocks: tuple[tuple[str, str], ...]
    files: tuple[Path, ...]


def steps_under(page: str, heading: str, docs: Path = DOCS) -> list[Step]:
    """Return the steps with code between a heading and the next one, in the manual `docs`."""
    sections = re.split(r"^##+ ", (docs / page).read_text(), flags=re.M)
    (section,) = [text for text in sections if text.startswith(f"{heading}\n")]
    items = re.findall(r"^\d+\. (.*\n(?: .*\n|\n)*)", section, re.M)
    return [_parse(item, docs) for item in items if _BLOCK.search(item)]


def blocks_of(page: str) -> set[tuple[str, str]]:
    """Return all shell and TOML blocks of a page, also those outside of steps."""
    return set(_blocks((DOCS / page).read_text()))


def _parse(item: str, docs: Path) -> Step:
    place = re.match(r"\*\*On (.*?),\*\*", item)
    assert place, f"this step does not name its host: {item}"
    files = tuple(docs / link for link in re.findall(r"\]\(\.\./(deploy/.*?)\)", item))
    return Step(place[1], _blocks(item), files)


def _blocks(text: str) -> tuple[tuple[str, str], ...]:
    return tuple((language, dedent(code)) for language, code in _BLOCK.findall(text))
