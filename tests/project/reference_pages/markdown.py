"""Markdown that GitHub and the site render alike."""

import re
from collections.abc import Iterable, Iterator, Sequence

_RELATED_PAGES = {
    "[access control](../operate/security.md#access-control)": ("access",),
    "[capacity](../operate/capacity.md)": ("budget",),
    "[deployment](../operate/deploy.md)": ("deploy", "serve"),
    "[keys](keys.md)": ("key", "keys"),
    "[locks, elections and slots](locks.md)": ("lock", "locks", "election", "elections", "once"),
    "[monitoring](../operate/monitoring.md)": ("node", "cluster", "status"),
    "[rings](rings.md)": ("ring", "rings"),
    "[schedules](../guides/schedules.md)": ("schedule",),
    "[sessions](../start/concepts.md#sessions)": ("session", "sessions"),
    "[transactions](transactions.md)": ("tx", "transactions"),
    "[databases](databases.md)": ("tx",),
    "[runbooks](../operate/runbooks.md)": (
        "node",
        "cluster",
        "deploy",
        "snapshot",
        "recover",
        "tx",
    ),
    "[the simple protocol](api.md#the-simple-protocol)": ("simple protocol",),
    "[watching](api.md#watching)": ("changes", "watch"),
}
"""Link → the OpenAPI tags and the commands whose sections show it."""


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        escaped = (" ".join(cell.split()).replace("|", "&#124;") for cell in cells)
        return f"| {' | '.join(escaped)} |\n"

    return line(heads) + "|---" * len(heads) + "|\n" + "".join(map(line, rows))


def code_block(language: str, code: str) -> str:
    return f"```{language}\n{code}\n```\n"


def escape(text: str) -> str:
    """Escape what Markdown would take for a tag, a formula or emphasis, except in code spans."""
    replacements = {"<": "&lt;", "$": "&#36;", "*": r"\*"}
    return re.sub(r"`[^`]*`|\*\*|[<$*]", lambda found: replacements.get(found[0], found[0]), text)


def anchor(heading: str) -> str:
    """Return the target of a link to a heading on the same page."""
    return "#" + re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def see_also(topic: str) -> Iterator[str]:
    """Yield a paragraph of links, if the manual has pages about this OpenAPI tag or command."""
    if links := [link for link, topics in _RELATED_PAGES.items() if topic in topics]:
        yield f"See also: {', '.join(links)}.\n"
