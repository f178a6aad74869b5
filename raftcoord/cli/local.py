"""`raftcoord local`: click commands for the declarations in `raftcoord.local.interface`."""

import sys
from collections.abc import Callable
from typing import Any

import click

from raftcoord.cli.shared.posix import require_posix
from raftcoord.local.data.layout import INSTALLED
from raftcoord.local.errors import ClusterError
from raftcoord.local.interface import COMMANDS, Command, Parameter


def _command(name: str, command: Command) -> click.Command:
    def run(**values: Any) -> None:
        require_posix()
        try:
            status = command.run(INSTALLED, **values)
        except ClusterError as problem:
            click.echo(f"raftcoord: {problem}", err=True)
            sys.exit(1)
        sys.stdout.flush()  # now, so that the root command handles a closed pipe or a full disk
        sys.exit(status)

    summary = _sentence(command.summary)
    # Click has no help for arguments, so the command's text describes them.
    arguments = [f"{one.name.upper()}: {one.help}." for one in command.parameters if not one.flags]
    return click.Command(
        name,
        callback=run,
        params=[_parameter(one) for one in command.parameters],
        help="\n\n".join(filter(None, (summary, *arguments, command.details))),
        short_help=summary,
    )


def _parameter(parameter: Parameter) -> click.Parameter:
    if not parameter.flags:
        return click.Argument(
            [parameter.name],
            type=_type(parameter),
            required=parameter.required,
            nargs=-1 if parameter.variadic else 1,
        )
    text = parameter.help and _sentence(parameter.help)
    if parameter.parse is None:
        return click.Option(parameter.flags, is_flag=True, help=text)
    return click.Option(
        parameter.flags,
        type=_type(parameter),
        metavar=parameter.metavar,
        default=parameter.default,
        help=text,
        hidden=text is None,
    )


def _type(parameter: Parameter) -> Callable[[str], Any]:
    """Wrap a parameter's parser, because click 8.1 drops the message of a ValueError."""

    def text(value: str) -> Any:
        assert parameter.parse is not None
        try:
            return parameter.parse(value)
        except ValueError as error:
            raise click.BadParameter(str(error)) from error

    return text


def _sentence(phrase: str) -> str:
    return f"{phrase[0].upper()}{phrase[1:]}."


@click.group(commands=[_command(name, command) for name, command in COMMANDS.items()])
def local() -> None:
    """Run a cluster of three nodes on this machine.

    The cluster is for development and for trying out failures. `up` starts it, with its data in
    .cluster in the current folder. Run the other commands in the same folder, or give them --data.
    """
