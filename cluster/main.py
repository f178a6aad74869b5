"""`python3 -m cluster`: a cluster of raftcoord nodes on this machine."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable
from typing import Any

from cluster.environment import ROOT
from raftcoord.local.data.layout import Launcher
from raftcoord.local.errors import ClusterError
from raftcoord.local.interface import COMMANDS, Parameter

CLONE = Launcher("python3 -m cluster", ("cluster",), ROOT / ".cluster")


def main(argv: list[str]) -> int:
    """Run a command. Return 0 on success, 1 on an error, 130 if interrupted."""
    values = vars(_parse(argv))
    try:
        status: int = values.pop("command").run(CLONE, **values)
        sys.stdout.flush()
    except ClusterError as problem:
        print(f"cluster: {problem}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        # The reader closed the pipe, as `head` does.
        sys.stdout = None
        return 0
    except OSError as error:
        # The system's message is clear enough for a full disk or a missing permission.
        print(f"cluster: {error}", file=sys.stderr)
        return 1
    return status


def package_group(argv: list[str]) -> str:
    """Return the group of pins that the command needs. Exit after help or a usage error.

    This runs before the installation, so the parser may use only the standard library.
    """
    return "certs" if getattr(_parse(argv), "secure", False) else "runtime"


def _parse(argv: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=CLONE.typed, description=__doc__)
    subparsers = parser.add_subparsers(metavar="COMMAND", required=True)
    for name, command in COMMANDS.items():
        subparser = subparsers.add_parser(
            name, help=command.summary, description=command.summary, epilog=command.details
        )
        subparser.set_defaults(command=command)
        for parameter in command.parameters:
            _add(subparser, parameter)
    if not argv:
        parser.exit(2, parser.format_help())
    return parser.parse_args(argv)


def _add(parser: argparse.ArgumentParser, parameter: Parameter) -> None:
    text = parameter.help or argparse.SUPPRESS
    if parameter.parse is None:
        parser.add_argument(*parameter.flags, action="store_true", help=text)
    elif parameter.flags:
        parser.add_argument(
            *parameter.flags,
            type=_type(parameter.parse),
            metavar=parameter.metavar,
            default=parameter.default,
            help=text,
        )
    else:
        count = "+" if parameter.variadic else None if parameter.required else "?"
        parser.add_argument(parameter.name, type=_type(parameter.parse), nargs=count, help=text)


def _type(parse: Callable[[str], Any]) -> Callable[[str], Any]:
    """Wrap a parser, because argparse replaces the message of a ValueError."""

    def convert(text: str) -> Any:
        try:
            return parse(text)
        except ValueError as error:
            raise argparse.ArgumentTypeError(str(error)) from error

    return convert
