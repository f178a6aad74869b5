"""docs/reference/commands-generated.md names every command, and `--help` explains every option."""

import re

import click

from tests.project.reference_pages import FOLDER
from tests.project.reference_pages.cli import commands


def test_the_page_names_exactly_the_commands_that_exist() -> None:
    page = (FOLDER / "commands-generated.md").read_text()
    listed = set(re.findall(r"^```text\nraftcoord ([a-z -]*[a-z])", page, re.M))
    assert listed == {path for path, _ in commands()}


def test_every_command_and_option_has_help() -> None:
    for path, command in commands():
        assert command.help, path
        for option in command.params:
            if isinstance(option, click.Option) and not option.hidden:
                assert option.help, f"{path} {option.opts[0]}"
