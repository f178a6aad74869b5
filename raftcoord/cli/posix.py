"""The check for commands that need more from the operating system than Windows offers."""

import sys

import click

from raftcoord import system


def require_posix() -> None:
    """Exit with 1 and an explanation on Windows."""
    if system.WINDOWS:
        click.echo(
            "raftcoord: this command needs Linux or macOS; on Windows, use WSL or a container",
            err=True,
        )
        sys.exit(1)
