"""Checks and file operations of commands, which Windows lacks."""

import os
import sys

import click

from raftcoord.shared import system


def require_posix() -> None:
    """Exit with 1 and an explanation on Windows."""
    if system.WINDOWS:
        click.echo(
            "raftcoord: this command needs Linux or macOS; on Windows, use WSL or a container",
            err=True,
        )
        sys.exit(1)


def other_owner(path: str) -> str | None:
    """Return the user who owns `path`, if this process runs as root and that is another user."""
    if os.geteuid() != 0 or not os.path.exists(path) or not (owner := os.stat(path).st_uid):
        return None
    import pwd  # not available on Windows

    try:
        return pwd.getpwuid(owner).pw_name
    except KeyError:
        return f"'#{owner}'"
