"""`raftcoord lock`: inspect locks, force-release them, or run a command under one."""

from __future__ import annotations

import math
import signal
import sys
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any
from urllib.parse import quote

import click

from raftcoord.cli.shared.common import (
    AS_JSON,
    CONNECTION,
    duration,
    echo,
    fail,
    get,
    getter,
    new_client,
    next_waiters,
    show,
    time_of_day,
    warn,
    with_client,
)
from raftcoord.cli.shared.posix import require_posix
from raftcoord.cli.shared.prefixes import readable_entries
from raftcoord.client import Client, LockTimeout
from raftcoord.client.extensions import request
from raftcoord.errors import RaftcoordError

LOCK_TIMEOUT = 75
"""Exit status if the lock was not acquired in time (sysexits: EX_TEMPFAIL)."""
MIN_LISTED = 16
"""Holders that a node always lists. `taken` alone is no proof: it includes delayed permits."""


@click.group()
def lock() -> None:
    """Inspect and release locks, or run a command under one."""


@lock.command("ls")
@click.argument("prefix", default="")
@AS_JSON
@with_client
def list_locks(client: Client, prefix: str, as_json: bool) -> None:
    """List the locks that are held, awaited or closed, or those whose name starts with PREFIX."""
    found = readable_entries(client, "locks", prefix)
    show(found, as_json, _columns(found))
    if cut := sum(map(_has_more_holders, found)):
        warn(f"only the first holders of {cut} of these locks are shown; `lock get` shows more")


@lock.command("get")
@click.argument("name")
@AS_JSON
@with_client
def get_lock(client: Client, name: str, as_json: bool) -> None:
    """Show the holders of a lock and its first waiters."""
    found = get(client, f"/v1/locks/{quote(name, safe='')}")
    if as_json or not found["holders"]:
        show(found, as_json, _columns([found]))
    else:
        show(found["holders"], as_json, _HOLDER)
        if waiters := next_waiters(found):
            echo(f"{found['queue']} waiting; next: {', '.join(waiters)}")
    if _has_more_holders(found):
        warn(f"only the first {len(found['holders'])} holders of {name} are shown")


def _columns(records: Iterable[Any]) -> dict[str, Callable[[Any], object]]:
    """Return the columns for these locks. Without its time, a closed lock would look free."""
    if any("opens_in" in record for record in records):
        return _COLUMNS | {"opens in (s)": getter("opens_in")}
    return _COLUMNS


def _has_more_holders(record: Any) -> bool:
    """Return whether the node left out holders of a shared lock or a semaphore."""
    listed = sum(holder.get("permits", 1) for holder in record["holders"])
    return len(record["holders"]) >= MIN_LISTED and listed < record.get("taken", 0)


@lock.command("release")
@click.argument("name")
@click.option("--token", type=int, help="Release only the grant with this token.")
@AS_JSON
@with_client
def release(client: Client, name: str, token: int | None, as_json: bool) -> None:
    """Release a lock by force.

    The holder may not notice immediately, but its fencing token shows that it lost the lock.
    This also opens a lock that is closed, as after a restore. Exit status 1 if the lock was free.
    """
    query = "" if token is None else f"?token={token}"
    target = f"/v1/locks/{quote(name, safe='')}{query}"
    found = request(client, "DELETE", target).value
    show(found, as_json, {"name": getter("name"), "ended tokens": getter("tokens")})
    if not found["tokens"]:
        warn(f"{name} is not held{' with that token' if token else ''}")
        sys.exit(1)
    if found["more"]:
        warn(f"{name} has more holders than one request releases: repeat the command")


class _RunCommand(click.Command):
    """Command that stops parsing options at the child command, even without `--`."""

    def parse_args(self, context: click.Context, args: list[str]) -> list[str]:
        """Insert `--` before the child command, then parse as usual."""
        valued = {word for each in self.params if _has_value(each) for word in each.opts}
        rest, names = iter(enumerate(args)), 0
        for at, word in rest:
            if word == "--":
                break
            if word in valued:
                next(rest, None)
            elif not word.startswith("-"):
                names += 1
                if names == 2:  # the first positional argument is the lock name
                    args = [*args[:at], "--", *args[at:]]
                    break
        return super().parse_args(context, args)


def _has_value(parameter: click.Parameter) -> bool:
    return isinstance(parameter, click.Option) and not parameter.is_flag


@lock.command("run", cls=_RunCommand)
@click.argument("name")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@click.option(
    "--ttl",
    type=duration(),
    default=15.0,
    show_default=True,
    help="Lease duration, which is renewed while COMMAND runs.",
)
@click.option(
    "--wait",
    type=duration(high=math.inf),
    default=30.0,
    show_default=True,
    help="Maximum time to wait for the lock; 0 gives up at once.",
)
@click.option("--for-ever", is_flag=True, help="Wait without a time limit.")
@click.option(
    "--at-least",
    type=duration(),
    help="Time from the grant during which others cannot get the lock, even if COMMAND ends.",
)
@CONNECTION
def run(
    name: str,
    command: tuple[str, ...],
    nodes: str,
    ca: str | None,
    ttl: float,
    wait: float,
    for_ever: bool,
    at_least: float | None,
) -> None:
    """Run COMMAND while holding a lock: raftcoord lock run nightly -- ./report.sh

    The command gets the lock name in RAFTCOORD_LOCK and the fencing token in RAFTCOORD_TOKEN. If
    the lock is about to be lost, the command receives SIGTERM, then SIGKILL before another client
    can acquire the lock. The processes that it has started are killed with it, also those in other
    process groups, as under `timeout`; processes started with `setsid` are not. On macOS, a system
    program can escape if it leaves the group and loses its parent within about a second.

    If `lock run` itself is killed or stopped, a watchdog kills COMMAND before the lease ends. After
    a forced release, the command is terminated within a third of --ttl. Signals are forwarded;
    ignored ones except SIGCHLD stay ignored, so `nohup` works.

    Ctrl-C leaves COMMAND time to clean up. If the calling program then kills `lock run`, COMMAND
    still has a third of --ttl plus 5 s, within its lease. SIGINTs within 0.25 s count as one.

    Unlike under flock(1), a job that is stopped, by Ctrl-Z or by reading the terminal from the
    background, is killed when its lease ends. Background processes end with COMMAND. If COMMAND
    catches Ctrl-C, it must exit with 130 to end an enclosing shell loop; on macOS, Ctrl-C may reach
    only COMMAND.

    COMMAND has its own process group, so `kill 0` spares the caller. If its input is redirected,
    its password prompt fails within $(...) at a shell's prompt, and may fail if it catches or
    ignores SIGTTIN. If another program has to read the terminal while COMMAND runs, add
    `</dev/null` to `lock run`; otherwise that program may be stopped, or read nothing.

    A `raftcoord` in COMMAND inherits --cluster, but not --nodes or --ca; set RAFTCOORD_NODES and
    RAFTCOORD_CA.

    Exit status: that of the command; 75 if the lock was not acquired in time, 76 if it was lost,
    126 or 127 if the command cannot be run, 128 + n if signal n terminated it.
    """
    if not command:
        raise click.UsageError("there is no command; put it after --, as in: lock run NAME -- ls")
    require_posix()
    # These modules use signals that Windows lacks when they are imported.
    from raftcoord.cli.lock_run.child_process import inherited_descriptors, run_with
    from raftcoord.cli.lock_run.terminal import controlling_terminal

    how: dict[str, Any] = {} if at_least is None else {"hold_at_least": at_least}
    descriptors = inherited_descriptors()
    if signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # or the kernel discards the exit status
    try:
        with controlling_terminal() as terminal, new_client(nodes, ca) as client:
            wanted = client.lock(name, ttl=ttl, wait=None if for_ever else wait, **how)
            sys.exit(run_with(wanted.acquire(), ttl, command, descriptors, terminal))
    except LockTimeout as error:
        warn(error.detail)
        sys.exit(LOCK_TIMEOUT)
    except RaftcoordError as error:
        fail(error)


def _of_holders(field: str, record: Any) -> list[Any]:
    values = [holder[field] for holder in record["holders"]]
    return [*values, "and more"] if _has_more_holders(record) else values


_COLUMNS: dict[str, Callable[[Any], object]] = {
    "name": getter("name"),
    "holders": partial(_of_holders, "owner"),
    "tokens": partial(_of_holders, "token"),
    "waiting": getter("queue"),
    "next": next_waiters,
}
_HOLDER: dict[str, Callable[[Any], object]] = {
    "owner": getter("owner"),
    "token": getter("token"),
    "mode": getter("mode"),
    "held for (s)": getter("held_for"),
    "ends in (s)": getter("expires_in"),
    "session": getter("session"),
    "meta": getter("meta"),
    "since": lambda holder: time_of_day(holder.get("held_for")),
}
