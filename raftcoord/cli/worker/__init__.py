"""`raftcoord worker`: run sagas and pollers, and relay their databases, as a service.

- `loading`: imports the sagas and pollers.
- `running`: runs them.
- `announcement`: keeps the process in the list of `raftcoord workers`.
- `relays`: delivers each database's outbox, and finishes its prepared parts.
- `stopping`: the signals and `--stop-timeout`.
- `output`: the log, and what the application prints.
"""

from __future__ import annotations

import logging
import os
import sys
import traceback
from typing import Final

import click
from click.core import ParameterSource

from raftcoord.cli.databases.recover import PREFIX
from raftcoord.cli.shared.common import CLIENT_NAME, NODES, duration, fail, tls_options, warn
from raftcoord.cli.worker import loading, output, relays, running
from raftcoord.cli.worker.stopping import STEPS_INTERRUPTED, Stop
from raftcoord.client import Poller, Saga
from raftcoord.client.sagas.steps import blocking_functions, needs_async_client, report_exits
from raftcoord.client.transport import addresses
from raftcoord.errors import RaftcoordError

STOP_TIMEOUT: Final = 25.0
"""Seconds. It is below the 30 after which Kubernetes kills a pod by default."""
_log: Final = logging.getLogger("raftcoord.sagas")


@click.command()
@click.argument("names", metavar="[MODULE:SAGA | MODULE:POLLER]...", nargs=-1)
@click.option(
    "--concurrency",
    type=click.IntRange(min=1),
    default=8,
    show_default=True,
    help="Runs of each saga, and rounds of each poller, at the same time.",
)
@click.option(
    "--stop-timeout",
    type=duration(),
    default=f"{STOP_TIMEOUT:g}s",
    show_default=True,
    help="Time that the running steps and rounds get after SIGTERM or Ctrl-C.",
)
@click.option(
    relays.OPTION,
    "dsns",
    metavar="DSN",
    multiple=True,
    help="Also relay and recover this database, given as for `tx recover --dsn`. Repeatable.",
)
@click.option("--no-relay", is_flag=True, help="Do not relay the databases that db= names.")
@PREFIX
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error", "critical"], case_sensitive=False),
    help="Level of the root logger and of raftcoord's. Default: the application's, or warning.",
)
@NODES
@CLIENT_NAME
@tls_options
def worker(
    *,
    names: tuple[str, ...],
    concurrency: int,
    stop_timeout: float,
    dsns: tuple[str, ...],
    no_relay: bool,
    prefix: str,
    log_level: str | None,
    nodes: str,
    ca: str | None,
) -> None:
    """Run the steps of sagas and the rounds of pollers until SIGTERM or Ctrl-C.

    Name each Saga or Poller like app.sagas:order; the current folder is searched first. If
    DJANGO_SETTINGS_MODULE is set, Django is set up. RAFTCOORD_NODES and the other variables of the
    client may be set by these imports, as from a file .env.

    The worker also does the work of `tx recover --follow` for each db=, and for each --database.
    With --database, it needs no saga or poller. A poller also runs if its database cannot be
    relayed, with a warning. An outage of the cluster or of a database does not end the worker, nor
    does a full cluster. `raftcoord workers` shows the relays that fail.

    After a signal, no further step starts, and the running ones may finish. A poller's keys move to
    the other workers when its running rounds have ended. A second signal ends the worker at once.
    Other workers then repeat an interrupted step, or take over the keys, after the ttl.

    Exit status 0 after an orderly stop, and 1 if a step or round outlasted --stop-timeout, or a
    step called sys.exit(). A worker that is removed from a poller's ring stops with an error.
    """
    if not names and not dsns:
        raise click.UsageError(f"Missing argument {loading.FORMS}, or {relays.OPTION}.")
    if dsns and any("=" in name for name in names):  # it may be the `password=` of a DSN
        raise click.UsageError(f"Got unexpected extra arguments. Put {relays.OPTION} in quotes.")
    source = click.get_current_context().get_parameter_source("nodes")
    has_address = source is not ParameterSource.DEFAULT
    # The steps' own clients must reach the same cluster. A default would override a file .env.
    if has_address:
        os.environ[addresses.NODES] = nodes
    if ca is not None:
        os.environ[addresses.CA] = ca
    output.print_each_line_at_once()
    stop = Stop(stop_timeout)
    stop.take_signals()  # a container's first process would ignore SIGTERM during the imports
    sagas, pollers = loading.load_all(names)
    if pollers:
        stop.running = "steps and rounds" if sagas else "rounds"
    stop.take_signals()  # an import may have replaced the handlers
    if not has_address:
        nodes = os.environ[addresses.NODES] = os.environ.get(addresses.NODES) or nodes
    output.configure_logging(log_level)
    loop = relays.StepsLoop()
    relayed = [] if no_relay else relays.declared_by(sagas, loop, has_dsns=bool(dsns))
    relayed += relays.named_by(dsns)
    if not no_relay:
        relayed += relays.of_pollers(pollers, loop, beside=sagas)
    for saga, name in sagas.items():
        report_exits(saga)
        _warn_of_blocking_functions(saga, name)
    try:
        if names:
            warn(f"the worker runs {', '.join(dict.fromkeys(names))}")
        if sagas or dsns:  # most pollers use no outbox
            _announce(relayed, no_relay=no_relay)
        with relays.relaying(relayed, loop, stop, prefix=prefix, nodes=nodes, ca=ca) as relaying:
            declared: list[Saga | Poller] = [*sagas, *pollers]
            running.work_until_stopped(declared, concurrency, stop, relaying, nodes=nodes, ca=ca)
    except RaftcoordError as error:
        fail(error)
    except SystemExit:  # with the step's own status, it could pass for an orderly stop
        traceback.print_exc()
        caller = "a step or round" if pollers else "a step"
        warn(f"{caller} has called sys.exit(), which ends its worker: raise an exception instead")
        sys.exit(STEPS_INTERRUPTED)


def _announce(relayed: list[relays.Relay], *, no_relay: bool) -> None:
    if relayed:
        warn(f"the worker relays {', '.join(relay.label for relay in relayed)}")
    elif not no_relay:
        warn(f"the worker relays no outbox; sql.saga needs {relays.OPTION} or `tx recover`")


def _warn_of_blocking_functions(saga: Saga, name: str) -> None:
    if needs_async_client(saga) and (plain := blocking_functions(saga)):
        _log.warning(
            "%s has a coroutine, so its plain functions run in the event loop, one at a time, and"
            " block all other runs: %s. Make each a coroutine, with asyncio.to_thread for a"
            " blocking call, or make all functions plain",
            name,
            ", ".join(plain),
        )
