"""`raftcoord recover`: create a new cluster from one member after the majority is lost."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import click

from raftcoord.cli.backups.hazards import CLOSED_LOCKS, hazards
from raftcoord.cli.shared.common import (
    LOST_TRANSACTIONS,
    OFFLINE,
    PLAINTEXT,
    SINCE,
    echo,
    fail,
    refuse_as_root,
    require_new_name,
    warn,
)
from raftcoord.cli.shared.posix import require_posix
from raftcoord.consensus.bootstrap.stopped_node import StoppedNodeData, others
from raftcoord.consensus.environment import RealEnvironment
from raftcoord.consensus.transport.peers import PeerAddress
from raftcoord.errors import ConfigInvalid, DataDamaged, DataMissing, RaftcoordError
from raftcoord.machine.successor import Successor
from raftcoord.server.config.config import Config, load
from raftcoord.server.config.sources import PREFIX
from raftcoord.server.process import CANNOT_START, node_settings

PROBE_TIMEOUT = 2.0
"""Seconds to wait for another member to accept a connection."""
_CONSEQUENCES = """\
- All locks, sessions and queue positions end. Each held lock stays closed for one more lease.
- Acknowledged writes that did not reach {node} are lost, and so are the locks that they granted.
- Transactions that were open report outcome-lost{doubtful}.
- The data of {cluster} is removed from {data}: keep a copy."""
_NEEDS_INTACT_DATA = (
    "`recover` needs intact data: run it on another member. If none has any, keep the data folders,"
    ' and use `raftcoord snapshot restore`; without a backup, follow the runbook "Recover when all'
    ' nodes are damaged"'
)


@click.command("recover")
@click.option(
    "--force-new-cluster",
    "new_cluster",
    is_flag=True,
    required=True,
    help="Create a new cluster from this member's data alone.",
)
@click.option("--config", metavar="FILE", help="The member's configuration, as for `serve`.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--force",
    is_flag=True,
    help="Proceed even if other members are reachable or this one was not a voter.",
)
@PLAINTEXT
@SINCE
def recover(
    new_cluster: bool, config: str | None, yes: bool, force: bool, since: tuple[str, ...]
) -> None:
    """Continue with one intact member after the majority is lost or damaged.

    If a majority can be brought back, do that instead: it loses no data. Otherwise stop all
    members, choose the one with the highest last term and log index, and give it a new
    cluster.name. Its data becomes the initial state of the new cluster; the other nodes join with
    `serve --join`.
    """
    require_posix()
    try:
        settings = load(config or os.environ.get(f"{PREFIX}CONFIG"), os.environ, OFFLINE)
        refuse_as_root(f"{settings.data}/journal")
        data = StoppedNodeData(RealEnvironment(), node_settings(settings, "normal"))
        is_alone = [*data.members.members] == [settings.id]
        if data.cluster == settings.cluster and is_alone and not data.cut:
            click.echo(f"{settings.cluster} is a cluster of {settings.id} alone: start it as usual")
            return
        if data.cluster == settings.cluster:
            raise ConfigInvalid(
                f"{settings.data} belongs to {data.cluster}, which may still have running members"
                " or clients: give the new cluster another cluster.name, which"
                " RAFTCOORD_CLUSTER_NAME overrides if it is set",
                field="cluster.name",
            )
        require_new_name(settings.cluster, since)
        _check(data, settings, force=force)
        revision = found_cluster(data, since, partial(_confirm, data, settings, since, yes=yes))
    except (DataDamaged, DataMissing) as error:
        warn(f"{error.detail}. {_NEEDS_INTACT_DATA}")
        sys.exit(error.exit_code)
    except RaftcoordError as error:
        fail(error)
    except OSError as error:
        click.echo(f"raftcoord: the data cannot be read or written: {error}", err=True)
        sys.exit(CANNOT_START)
    click.echo(
        f"{settings.cluster} begins with {data.cluster} as of revision {revision}: start"
        f" {settings.id} as usual, and the others with empty data folders and `serve --join`"
    )
    click.echo(CLOSED_LOCKS)
    click.echo(LOST_TRANSACTIONS)


def _check(data: StoppedNodeData, settings: Config, *, force: bool) -> None:
    """Raise ConfigInvalid if recovery from this member is impossible or, without `force`, risky."""
    if not data.members.members:
        raise ConfigInvalid(
            f"{settings.id} had not finished joining {data.cluster} and has none of its data: use"
            " another member, or a backup (`raftcoord snapshot restore`)",
            field="node.data",
        )
    probes = _probe_members(data, settings.id)
    warnings = [
        f"{name} answers at {address}: stop it, or use it to restore a majority"
        for (name, address), error in probes.items()
        if error is None
    ]
    if not data.votes:
        warnings.insert(
            0,
            f"{settings.id} was not a voter in {data.cluster} and may lack committed entries: use"
            " a voter",
        )
    for warning in warnings:
        if not force:
            raise ConfigInvalid(f"{warning}; or pass --force", field="force")
        click.echo(f"! {warning}")
    # Only a refused connection shows that no node runs. A lost host is as silent as one behind a
    # partition, so silence must not prevent the recovery.
    silent = {
        name: f"{address}: {error.strerror or error}"
        for (name, address), error in probes.items()
        if error is not None and not isinstance(error, ConnectionRefusedError)
    }
    for name, failure in silent.items():
        echo(f"! Cannot tell whether {name} is stopped ({failure}): make sure that it stays off.")


def _probe_members(data: StoppedNodeData, me: str) -> dict[tuple[str, str], OSError | None]:
    """Connect to the other members. Return the error by (id, address); None if there was none."""
    places = others(data.members, me).items()
    calls = [(name, address) for name, addresses in places for address in addresses]
    with ThreadPoolExecutor(max_workers=max(1, len(calls))) as workers:
        errors = workers.map(_probe, [address for _, address in calls])
        return dict(zip(calls, errors, strict=True))


def _probe(address: str) -> OSError | None:
    place = PeerAddress.read(address)
    try:
        with socket.create_connection((place.host, place.port), timeout=PROBE_TIMEOUT):
            return None
    except OSError as error:
        return error


def _confirm(
    data: StoppedNodeData, settings: Config, since: Sequence[str], state: Successor, *, yes: bool
) -> None:
    """Print the consequences of the recovery and require confirmation."""
    members = ", ".join(data.members.members)
    click.echo(
        f"{settings.data} belongs to {settings.id} in cluster {data.cluster} ({members}); its log"
        f" ends with term {data.term}, entry {data.last}."
    )
    if data.cut:
        click.echo(
            "! That log may lack the last acknowledged writes: its end was damaged, it is an"
            " outdated copy, or the node had not caught up after it began empty."
        )
    last = data.last - data.commit
    doubtful = (
        f"; so do those decided in the last {last} entries, which may be uncommitted"
        if last
        else ""
    )
    click.echo(f"It becomes the initial state of a new cluster, {settings.cluster}:")
    names = {"node": settings.id, "cluster": data.cluster, "data": settings.data}
    click.echo(_CONSEQUENCES.format(doubtful=doubtful, **names))
    for line in hazards(state, data.cluster, since, settings):
        echo(line)
    if yes:
        return
    if not sys.stdin.isatty():
        raise ConfigInvalid(
            "nothing was changed: pass --yes to confirm without a terminal", field="yes"
        )
    click.confirm(f"Create {settings.cluster}?", abort=True)


def found_cluster(
    data: StoppedNodeData,
    since: Sequence[str] = (),
    confirm: Callable[[Successor], None] = lambda _: None,
) -> int:
    """Write the new cluster's initial data and return the old cluster's last included revision.

    Args:
        since: abandoned clusters that this state does not descend from.
        confirm: receives the old state before anything is written, and may raise to prevent that.

    Raises:
        DataDamaged, CannotApply, OSError: the data cannot be read, applied or written.
    """
    certain = Successor()
    data.restore(certain)
    whole = certain.for_uncommitted()
    data.apply_uncommitted(whole)
    confirm(whole)
    revision = whole.revision
    first = whole.found_after((data.cluster, *since), certain)
    data.found_cluster(first.chunks, index=first.applied, clock=first.clock)
    return revision
