"""Generate the manual's lists of errors, routes and commands from their declarations.

`.venv/bin/python -m tests.project.reference_pages` rewrites the pages. They are committed, so that
they can be read without building the site.
"""

import re
from collections.abc import Iterable, Iterator, Sequence

import click

from raftcoord import errors
from raftcoord.cli import main
from raftcoord.server.app import ALL
from raftcoord.server.routes import openapi
from tests.project.runner import ROOT

FOLDER = ROOT / "docs" / "reference"
COMMAND = ".venv/bin/python -m tests.project.reference_pages"

_ERRORS_INTRO = """\
# Error types

Each `type` of an [HTTP error](api.md#errors) has an exception class in `raftcoord.errors`, whose
`fields` hold the facts of its message. A program needs to [catch only a few](../guides/errors.md).
The client also has [errors of its own](python/errors.md).
"""
_ROUTES_INTRO = """\
# List of routes

Every node describes these routes at `/docs` and `/openapi.json`. The [HTTP API](api.md) has the
rules that they share. [dtm's routes](dtm.md) and [etcd's](etcd.md) have their own pages.
"""
_COMMANDS_INTRO = """\
# List of commands

`raftcoord COMMAND --help` describes each command and its flags. [Command line](cli.md) has the
rules that they share.
"""
_ERROR_FAMILIES = {
    "Invalid requests": errors.CallerError,
    "Conflicts with the state": errors.StateError,
    "Cluster failures": errors.ClusterError,
    "Unknown outcome": errors.OutcomeUnknown,
    "Node failures": errors.NodeError,
}
_RELATED_PAGES = {
    "[access control](../operate/security.md#access-control)": ("access",),
    "[capacity](../operate/capacity.md)": ("budget",),
    "[deployment](../operate/deploy.md)": ("serve",),
    "[keys](keys.md)": ("key", "keys"),
    "[locks, elections and slots](locks.md)": ("lock", "locks", "election", "elections", "once"),
    "[monitoring](../operate/monitoring.md)": ("node", "cluster", "status"),
    "[rings](rings.md)": ("ring", "rings"),
    "[schedules](../guides/schedules.md)": ("schedule",),
    "[sessions](../start/concepts.md#sessions)": ("session", "sessions"),
    "[transactions](transactions.md)": ("tx", "transactions"),
    "[PostgreSQL](postgresql.md)": ("tx",),
    "[runbooks](../operate/runbooks.md)": ("node", "cluster", "snapshot", "recover", "tx"),
    "[the simple protocol](api.md#the-simple-protocol)": ("simple protocol",),
    "[watching](api.md#watching)": ("changes", "watch"),
}
"""Link → the OpenAPI tags and the commands whose sections show it."""


def commands(group: click.Group = main, path: str = "") -> Iterator[tuple[str, click.Command]]:
    """Yield each command that is not a group, with the words that call it."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        if isinstance(command, click.Group):
            yield from commands(command, f"{path}{name} ")
        else:
            yield path + name, command


def _table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        escaped = (" ".join(cell.split()).replace("|", "&#124;") for cell in cells)
        return f"| {' | '.join(escaped)} |\n"

    return line(heads) + "|---" * len(heads) + "|\n" + "".join(map(line, rows))


def _sections(names_by_topic: dict[str, list[str]]) -> Iterator[str]:
    for topic, names in names_by_topic.items():
        yield f"## {topic}\n"
        yield "".join(f"- `{name}`\n" for name in names)
        if links := [link for link, topics in _RELATED_PAGES.items() if topic in topics]:
            yield f"See also: {', '.join(links)}.\n"


def _errors() -> Iterator[str]:
    yield _ERRORS_INTRO
    for title, family in _ERROR_FAMILIES.items():
        yield f"## {title}\n"
        if family not in errors.ERRORS.values():
            yield f"{family.__doc__} The base class is `{family.__name__}`.\n"
        exits = family is errors.NodeError
        rows = [
            (
                f"`{slug}`<br>`{error.__name__}`",
                str(error.exit_code if exits else error.status),
                re.sub(r"\s+Fields:", "<br>*Fields:*", error.__doc__ or ""),
            )
            for slug, error in sorted(errors.ERRORS.items())
            if family in error.__mro__
        ]
        yield _table(("type and class", "exit status" if exits else "status", "meaning"), rows)


def _routes() -> Iterator[str]:
    by_tag: dict[str, list[str]] = {}
    for path, methods in openapi.document(ALL)["paths"].items():
        for method, operation in methods.items():
            by_tag.setdefault(operation["tags"][0], []).append(f"{method.upper()} {path}")
    yield _ROUTES_INTRO
    yield from _sections(by_tag)


def _commands() -> Iterator[str]:
    by_group: dict[str, list[str]] = {}
    for path, command in commands():
        context = click.Context(command)
        arguments = [word for each in command.params for word in each.get_usage_pieces(context)]
        by_group.setdefault(path.split()[0], []).append(" ".join([path, *arguments]))
    yield _COMMANDS_INTRO
    yield from _sections(by_group)


PAGES = {"errors.md": _errors, "route-list.md": _routes, "command-list.md": _commands}


def render(page: str) -> str:
    """Return the text of one of `PAGES`."""
    return "\n".join([f"<!-- generated by {COMMAND} -->\n", *PAGES[page]()])


if __name__ == "__main__":
    for name in PAGES:
        (FOLDER / name).write_text(render(name), encoding="utf-8")
