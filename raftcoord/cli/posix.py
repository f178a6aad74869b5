"""The check for commands that need more from the operating system than Windows offers."""

import sys
from importlib import import_module

import click


def require_posix(module: str, name: str) -> None:
    """Exit with 1 and an explanation unless this system has `name` in a standard module."""
    try:
        getattr(import_module(module), name)
    except (ImportError, AttributeError):
        click.echo(
            f"raftcoord: this command needs Linux or macOS, because it uses {module}.{name};"
            " on Windows, run it in WSL or a container",
            err=True,
        )
        sys.exit(1)
