"""The command reference, from the declarations behind `--help`.

Click's own formatting changes between its versions, so the page does not use it.
"""

import inspect
import re
from collections import Counter
from collections.abc import Iterator

import click

from raftcoord.cli import COMMANDS, main
from tests.project.reference_pages.markdown import anchor, code_block, escape, see_also, table

_INTRO = """\
# Command reference

This page has the `--help` of each command. [Command line](cli.md) has the rules that they share.
"""
_COMMON_FROM = 15
"""An option that this many commands have is described only once."""
_HEADS = ("option", "description")
_CODE = re.compile(r"`[^`]*`|((?<![\w-])--[a-z][\w-]*|\$[A-Z_]+|\bRAFTCOORD_\w+)")


def commands(group: click.Group = main, path: str = "") -> Iterator[tuple[str, click.Command]]:
    """Yield each command that is not a group, with the words that call it."""
    for name, command in _children(group):
        if isinstance(command, click.Group):
            yield from commands(command, f"{path}{name} ")
        else:
            yield path + name, command


def page() -> Iterator[str]:
    """Yield the blocks of the page."""
    uses = Counter(row for _, command in commands() for row in _options(command))
    common = [row for row, count in uses.items() if count >= _COMMON_FROM]
    yield _INTRO
    rows = [(f"[`{name}`]({anchor(name)})", summary) for name, (_, summary) in COMMANDS.items()]
    yield table(("command", "purpose"), rows)
    yield "## raftcoord\n"
    yield from _description(main, common)
    yield "## Common options\n"
    yield table(_HEADS, common)
    yield from _sections(main, "", common)


def _sections(group: click.Group, prefix: str, common: list[tuple[str, str]]) -> Iterator[str]:
    for name, command in _children(group):
        path = prefix + name
        yield f"{'#' * (len(path.split()) + 1)} `{path}`\n"
        if not isinstance(command, click.Group):
            arguments = [
                _usage(each) for each in command.params if isinstance(each, click.Argument)
            ]
            options = ["[OPTIONS]"] if any(_options(command)) else []
            yield code_block("text", " ".join(["raftcoord", path, *options, *arguments]))
        yield from _description(command, common)
        yield from see_also(path)
        if isinstance(command, click.Group):
            yield from _sections(command, f"{path} ", common)


def _children(group: click.Group) -> Iterator[tuple[str, click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        yield name, command


def _description(command: click.Command, common: list[tuple[str, str]]) -> Iterator[str]:
    for paragraph in inspect.cleandoc(command.help or "").split("\n\n"):
        yield f"{_prose(paragraph)}\n"
    rows = list(_options(command))
    if own := [row for row in rows if row not in common]:
        yield table(_HEADS, own)
    if flags := [row[0].strip("`").split()[0] for row in rows if row in common]:
        yield f"[Common options](#common-options): `{'`, `'.join(flags)}`.\n"


def _usage(argument: click.Argument) -> str:
    if argument.metavar:
        return argument.metavar
    word = argument.name.upper()
    if isinstance(argument.type, click.Choice):
        word = "{" + "|".join(argument.type.choices) + "}"
    return (word if argument.required else f"[{word}]") + ("" if argument.nargs == 1 else "...")


def _options(command: click.Command) -> Iterator[tuple[str, str]]:
    """Yield the flags and the description of each option that `--help` shows."""
    for option in command.params:
        if not isinstance(option, click.Option) or option.hidden:
            continue
        kind, notes = option.type, [_prose(option.help or "")]
        value = kind.name
        if isinstance(kind, click.Choice):
            notes.append(f"One of `{'`, `'.join(kind.choices)}`.")
        if isinstance(kind, click.IntRange):
            value = "integer"
            notes.append(f"From {kind.min} to {kind.max}." if kind.max else f"At least {kind.min}.")
        if option.show_default:
            notes.append(f"Default: `{option.default}`.")
        if option.required:
            notes.append("**Required.**")
        flags = ", ".join([*option.opts, *option.secondary_opts])
        if not option.is_flag:
            flags += f" {option.metavar or value.upper()}"
        yield f"`{flags}`", " ".join(notes)


def _prose(text: str) -> str:
    """Return a help text with its flags, variables and default as code."""
    text = re.sub(r"\.? +\[default: (.+)\]$", r". Default: `\1`.", text)
    return escape(_CODE.sub(lambda found: f"`{found[1]}`" if found[1] else found[0], text))
