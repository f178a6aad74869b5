"""docs/reference/cli.md names every command, and `--help` explains every option."""

import re
from collections.abc import Iterator

import click

from raftcoord.cli import main
from tests.project.runner import ROOT

PAGE = (ROOT / "docs" / "reference/cli.md").read_text()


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


def test_the_page_names_exactly_the_commands_that_exist() -> None:
    tables = re.findall(r"^\| command \| effect \|\n((?:\|.*\n)+)", PAGE, re.M)
    cells = "".join(re.findall(r"^\|(.*?)\|", "".join(tables), re.M))
    examples = re.findall(r"^    \$ raftcoord (.*)", PAGE, re.M)
    listed = {" ".join(call.split()[:2]) for call in (*re.findall("`(.*?)`", cells), *examples)}
    assert listed == {path for path, _ in commands()}


def test_every_command_and_option_has_help() -> None:
    for path, command in commands():
        assert command.help, path
        for option in command.params:
            if isinstance(option, click.Option) and not option.hidden:
                assert option.help, f"{path} {option.opts[0]}"
