"""MkDocs hook that generates the command reference from the `--help` of each command."""

from collections.abc import Iterator

import click
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

from raftcoord.cli import main

PAGE = "reference/commands.md"
WIDTH = 88
"""Columns that fit into the page without scrolling."""
_INTRO = """\
# Command reference

Generated from the `--help` of each command. See [Command line](cli.md) for an overview.
"""


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the generated page to the site."""
    root = click.Context(main, info_name="raftcoord", terminal_width=WIDTH)
    files.append(File.generated(config, PAGE, content="\n".join([_INTRO, *_sections(root)])))
    return files


def _sections(context: click.Context) -> Iterator[str]:
    """Yield the section of a command, and then those of its subcommands."""
    level = max(len(context.command_path.split()), 2)
    yield f"{'#' * level} `{context.command_path}`\n\n```text\n{context.get_help()}\n```\n"
    group = context.command
    if isinstance(group, click.Group):
        for name in group.list_commands(context):
            if command := group.get_command(context, name):
                yield from _sections(click.Context(command, context, name))
