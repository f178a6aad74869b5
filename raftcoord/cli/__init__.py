"""The `raftcoord` command line: thin wrappers around the client and the server.

`COMMANDS` names the module of each command, which is imported only when the command runs. A small
command is one file. A larger command, or a family of commands, is a package:

- `keys`, `rings`, `transactions`, `deploy`, `worker`: one command each.
- `backups`: `snapshot` and `recover`.
- `cluster`: `cluster`, `status` and `budget`.
- `security`: `access` and `certs`.
- `shared`: the common options, output and error handling.
- `databases`: `tx recover`, `backlog`, `status`, `close`, and the database connections of `worker`.
- `lock_run`: the supervision of the child process of `lock run`.
"""

import gc
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any

import click

from raftcoord import __version__
from raftcoord.shared import system

COMMANDS = {
    "access": ("security.access", "Manage identities, roles and credentials."),
    "budget": ("cluster.budget", "Show the use of the memory budget, or change its limits."),
    "certs": ("security.certs", "Create certificates for development."),
    "cluster": ("cluster.members", "Show, check and remove members, or transfer leadership."),
    "deploy": ("deploy", "Write the files with which each host installs a secure node."),
    "election": ("elections", "Inspect elections, or depose a leader."),
    "key": ("keys.command", "Read, write, list and watch keys."),
    "local": ("local", "Run a cluster of three nodes on this machine."),
    "lock": ("locks", "Inspect and release locks, or run a command under one."),
    "recover": (
        "backups.recovery",
        "Continue with one intact member after the majority is lost or damaged.",
    ),
    "ring": ("rings.command", "Inspect and delete hash rings, and look up keys."),
    "schedule": ("schedules", "Show the jobs of Celery beat and APScheduler."),
    "serve": ("node", "Run a node until SIGTERM or Ctrl-C."),
    "session": ("sessions", "Inspect and end sessions."),
    "snapshot": ("backups.snapshots", "Save a backup, or create a new cluster from one."),
    "status": ("cluster.status", "Show each node's role, leader, revision and problems."),
    "tx": ("transactions.command", "Inspect and resolve transactions, including sagas."),
    "watch": ("watch", "Stream the changes under a path: raftcoord watch locks/orders"),
    "worker": (
        "worker",
        "Run the steps of sagas and the rounds of pollers until SIGTERM or Ctrl-C.",
    ),
    "workers": (
        "workers",
        "List the workers of sagas and pollers, and the runs that they execute.",
    ),
}
"""Module and summary of each command."""
COMMON_OPTIONS = ("--nodes", "--cluster", "--ca", "--cert", "--key", "--client-name")
"""Options with a value that may precede the command."""
WRONG_USAGE = 64
"""sysexits: EX_USAGE."""
IO_FAILED = 74
"""sysexits: EX_IOERR."""
INTERRUPTED = 130


def open_standard_streams() -> None:
    """Replace standard streams that the caller closed (`<&-`, `>&-`) by /dev/null.

    Python sets such a stream to None. Worse, the next socket gets its descriptor, and a child
    process that prints would write into the connection.
    """
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        if getattr(sys, name) is not None:
            continue
        null = os.open(os.devnull, os.O_RDWR)
        if null == number:  # the lowest free descriptor
            os.set_inheritable(null, True)
        setattr(sys, name, os.fdopen(null, "w" if number else "r", encoding="utf-8"))


@contextmanager
def importing(module: str) -> Iterator[None]:
    """Exclude all objects from garbage collection, if the block is the first to import a module.

    They live until the process exits, so the passes during the import and at exit free nothing.
    """
    if module in sys.modules or not gc.isenabled():
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


class Commands(click.Group):
    """Root command group. Exits with 64 on usage errors and, like a shell, 130 on Ctrl-C."""

    def get_command(self, context: click.Context, name: str) -> click.Command | None:
        """Import a command, or return None if there is none of this name."""
        if name not in COMMANDS:
            return None
        module = f"{__name__}.{COMMANDS[name][0]}"
        with importing(module):
            command: click.Command = getattr(import_module(module), name)
        return command

    def format_commands(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands without importing them."""
        click.Group(commands=self.commands).format_commands(context, formatter)

    def parse_args(self, context: click.Context, args: list[str]) -> list[str]:
        """Move common options from in front of the command to behind it, then parse as usual."""
        command: click.Command | None = self
        names, options, rest = [], [], list(args)
        while rest and isinstance(command, click.Group):
            word = rest.pop(0)
            if word in COMMON_OPTIONS:
                if not rest:
                    raise click.UsageError(f"Option {word!r} requires an argument.", context)
                options += [word, rest.pop(0)]
            elif word == "--json" or word.partition("=")[0] in COMMON_OPTIONS:
                options.append(word)
            else:
                names.append(word)
                command = command.get_command(context, word)
        needs_command = isinstance(command, click.Group) and not command.invoke_without_command
        if command is None or needs_command:
            options = []  # click then shows help, or reports the unknown command
        return super().parse_args(context, [*names, *options, *rest])

    def invoke(self, context: click.Context) -> Any:
        """Run the command, and succeed if the reader closes the pipe, as `head` does.

        Click would exit with 1, which a script would take for a missing key or a conflict.
        """
        try:
            return super().invoke(context)
        except BrokenPipeError:
            sys.stdout = None  # otherwise flushing the buffer fails again at exit
            sys.exit(0)

    def main(self, *args: Any, **extra: Any) -> Any:
        """Run the command line and map exceptions to exit codes."""
        open_standard_streams()
        system.adapt_output()
        # On Windows, click would expand *, ~ and $NAME even in quoted names and values.
        extra["windows_expand_args"] = False
        if not extra.get("standalone_mode", True):
            return super().main(*args, **extra)
        try:
            sys.exit(super().main(*args, **{**extra, "standalone_mode": False}))
        except click.UsageError as error:
            error.show()
            sys.exit(WRONG_USAGE)
        except click.ClickException as error:
            error.show()
            sys.exit(error.exit_code)
        except (click.Abort, KeyboardInterrupt):
            sys.exit(INTERRUPTED)
        except OSError as error:  # for example, output is redirected to a full disk
            sys.stdout = None  # otherwise flushing the buffer fails again at exit
            click.echo(f"raftcoord: {error}", err=True)
            sys.exit(IO_FAILED)


@click.group(
    cls=Commands,
    # Placeholders, from which click lists the commands and suggests one after a typo.
    commands=[click.Command(name, help=summary) for name, (_, summary) in COMMANDS.items()],
)
@click.version_option(__version__, prog_name="raftcoord")
def main() -> None:
    """A coordination server: locks, keys, a consistent hash ring and two-phase commit.

    These options may come before or after a command that has them: --nodes, --cluster, --ca,
    --cert, --key, --client-name, --json. If one is repeated, the last applies. With access control,
    put your credential in RAFTCOORD_CREDENTIAL, or its file's path in RAFTCOORD_CREDENTIAL_FILE.

    A DURATION is in seconds, or has units: 90, 500ms, 10m, 1h30m, 7d.

    Exit status: 0 success; 1 conflict with the current state; 64 usage error; 69 no node responds
    or has a majority; 74 output failed; 75 unknown outcome; 77 not authenticated or not permitted.
    If all nodes fail, a rejected credential is reported first, and an unreachable address last.
    """
