"""Opening a node's folder, journal and peer port when it starts.

A member that may have voted or acknowledged entries never starts empty under its old identity.
"""

import errno
from collections.abc import Callable
from typing import Any

from raftcoord.consensus.environment import Environment
from raftcoord.consensus.messages import AnyMessage
from raftcoord.consensus.raft.core import CONFIGURATION, NO_OP, stamp
from raftcoord.consensus.rules.membership import Configuration, Member, encode_configuration
from raftcoord.consensus.settings import NodeSettings
from raftcoord.consensus.storage import marks, recovery
from raftcoord.consensus.storage.folders import make_folder
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.opening import create_first_file
from raftcoord.consensus.storage.records import Entry
from raftcoord.consensus.storage.segments import Owner
from raftcoord.consensus.transport.peers import PeerAddress
from raftcoord.consensus.transport.tls import Contexts
from raftcoord.consensus.transport.transport import PeerTransport
from raftcoord.errors import CannotListen, ConfigInvalid, DataLocked, DataMissing, PortReserved


def lock_folder(settings: NodeSettings, environment: Environment) -> None:
    """Create and lock the data folder. Raises DataMissing or DataLocked."""
    # Check before creating the folder, so that the operator can move the old one back.
    require_data(settings, environment)
    make_folder(environment.disk, settings.data)
    if not environment.disk.lock(f"{settings.data}/lock"):
        raise DataLocked.of(settings.data)
    require_data(settings, environment)  # check again now that the folder is locked


def has_journal(settings: NodeSettings, environment: Environment) -> bool:
    """Return whether the data folder contains a journal, even a damaged one."""
    path = _journal_path(settings)
    return Journal.exists(environment, path) and not recovery.is_unfinished_repair(
        environment.disk, path
    )


def rejoin_advice(node: str) -> str:
    """Return how a member without usable data comes back. Only a leader can admit a learner."""
    return (
        f"If a majority of the voters runs, move any data away and let {node} rejoin with"
        f" `serve --join` (in the local cluster: `raftcoord local rejoin {node}`). If no majority"
        ' can run, keep all data, and follow the runbook "Recover from a lost majority" or'
        ' "Recover when all nodes are damaged"'
    )


def require_data(settings: NodeSettings, environment: Environment) -> None:
    """Raise DataMissing unless the node has a journal, or may begin one."""
    if has_journal(settings, environment):
        return
    if settings.start == "normal":
        raise DataMissing(
            f"{settings.data} holds no data, and {settings.id} may have voted before: mount its"
            " volume if that is missing; --init is for a new cluster."
            f" {rejoin_advice(settings.id)}",
            path=settings.data,
        )
    if recovery.is_unfinished_repair(environment.disk, _journal_path(settings)):
        # The node was emptied while it ran. "init" would reuse the identity that has voted.
        if settings.start == "init":
            raise _journal_is_gone(settings)
    elif settings.start != "join" and environment.disk.exists(_snapshots_path(settings)):
        # The snapshot folder is created after the journal, so a journal once existed.
        raise _journal_is_gone(settings)


def require_own_journal(settings: NodeSettings, environment: Environment) -> None:
    """Raise ConfigInvalid or UnknownFormat, as `open_journal` would, by a header alone."""
    path = _journal_path(settings)
    if (found := recovery.owner(environment.disk, path)) is not None:
        recovery.require_owner(path, found, settings.cluster, settings.id)


def require_no_copy(settings: NodeSettings, environment: Environment) -> None:
    """Raise DataDamaged if the folder is a copy of a running node's.

    This reads the journal only if it is a copy, and so works beside the running node.
    """
    disk = environment.disk
    path = _journal_path(settings)
    owner = recovery.owner(disk, path)
    if owner is not None and marks.has_copied_mark(disk, path, owner.incarnation):
        found = recovery.recover(disk, path, settings.cluster, settings.id)
        if (error := marks.incompleteness(disk, path, found)) is not None:
            raise error


def _journal_is_gone(settings: NodeSettings) -> DataMissing:
    return DataMissing(
        f"{settings.data} had data, and its journal is gone: put it back if you can."
        f" {rejoin_advice(settings.id)}",
        path=settings.data,
    )


def open_journal(settings: NodeSettings, environment: Environment) -> Journal:
    """Open the journal, or create it for "init" and "join". Call `lock_folder` first.

    Raises the errors of `Journal.open`.
    """
    if not has_journal(settings, environment):
        if settings.start == "init":
            require_initial(settings)
            create_journal(settings, environment, 0, Configuration(initial_members(settings)))
        else:
            create_journal(settings, environment, new_incarnation(environment), None)
    journal = Journal.open(
        environment,
        _journal_path(settings),
        cluster=settings.cluster,
        node=settings.id,
        segment_bytes=settings.segment_bytes,
    )
    # The incarnation must not outlive the journal that records its votes.
    if environment.disk.exists(founding_path(settings)):
        environment.disk.remove(founding_path(settings))
        environment.disk.sync_dir(settings.data)
    return journal


def create_journal(
    settings: NodeSettings, environment: Environment, incarnation: int, first: Configuration | None
) -> None:
    """Write a journal that starts with the configuration `first`; None for a joining node.

    Raises DataMissing instead of founding a cluster beside a snapshot, which may be the only copy
    of an earlier cluster's state.
    """
    disk = environment.disk
    snapshots = _snapshots_path(settings)
    base: list[Entry] = [(NO_OP, 0, 0)]
    if first is not None:
        if disk.exists(snapshots) and any(it.endswith(".snap") for it in disk.list(snapshots)):
            raise _journal_is_gone(settings)
        base.append((stamp(CONFIGURATION, 0, encode_configuration(first)), 1, 0))
    owner, path = Owner(settings.cluster, settings.id, incarnation), _journal_path(settings)
    # A higher number supersedes the files of an unfinished repair.
    leftovers = (
        recovery.numbered_files(disk.list(path)) if Journal.exists(environment, path) else {}
    )
    number = max(leftovers.values(), default=0) + 1
    create_first_file(
        disk,
        path,
        owner,
        base,
        commit=base[-1][1],
        segment_bytes=settings.segment_bytes,
        number=number,
        salt=0 if incarnation else new_salt(settings, environment),
    )


def new_salt(settings: NodeSettings, environment: Environment) -> int:
    """Return a salt for `Journal.folder_id`; 0 if no other member can remember a lost journal."""
    return int.from_bytes(environment.random_bytes(4)) if len(settings.members) > 1 else 0


def new_incarnation(environment: Environment) -> int:
    """Return a random incarnation other than 0."""
    return int.from_bytes(environment.random_bytes(6), "big") + 1


def initial_members(settings: NodeSettings) -> dict[str, Member]:
    """Return the members of a new cluster, sorted by id."""
    return {
        name: Member(address.peer, address.http)
        for name, address in sorted(settings.members.items())
        if settings.is_initial or name != settings.id
    }


def require_initial(settings: NodeSettings) -> None:
    """Raise ConfigInvalid unless this node may create the data of a new cluster."""
    if not settings.is_initial:
        raise ConfigInvalid(
            f"{settings.id} is not in cluster.initial: start it empty, with --auto or --join",
            field="cluster.initial",
        )


def founding_path(settings: NodeSettings) -> str:
    """Return the file in which `founding` keeps its state until there is a journal."""
    return f"{settings.data}/founding"


def _journal_path(settings: NodeSettings) -> str:
    return f"{settings.data}/journal"


def _snapshots_path(settings: NodeSettings) -> str:
    return f"{settings.data}/snapshots"


def peer_transport(
    settings: NodeSettings,
    environment: Environment,
    tls: Contexts | None,
    *,
    incarnation: int,
    boot: int,
    on_wake: Callable[[], None],
    shape: Any = AnyMessage,
) -> PeerTransport:
    """Create this node's transport. See `PeerTransport` for the arguments."""
    return PeerTransport(
        environment,
        cluster=settings.cluster,
        node=settings.id,
        incarnation=incarnation,
        boot=boot,
        secret=settings.secret,
        on_wake=on_wake,
        shape=shape,
        level=settings.core.supported_level,
        lowest_level=settings.core.lowest_level,
        configured={name: PeerAddress.read(one.peer) for name, one in settings.members.items()},
        tls=tls,
    )


def dial_configured(settings: NodeSettings, transport: PeerTransport) -> None:
    """Dial the members in the settings, for a node whose log names none."""
    for name, address in sorted(settings.members.items()):
        if name != settings.id:
            transport.add_peer(name, PeerAddress.read(address.peer))


async def listen(settings: NodeSettings, transport: PeerTransport) -> None:
    """Open the peer port. Raises CannotListen."""
    try:
        await transport.listen(settings.host, settings.port)
    except OSError as error:
        if error.errno == errno.EACCES:
            raise PortReserved.of(settings.host, settings.port) from error
        text = f"cannot listen for peers on {settings.host}:{settings.port}: "
        text += error.strerror or str(error)
        if error.errno == errno.EADDRINUSE:
            text += "; is another node running there?"
        raise CannotListen(text, host=settings.host, port=settings.port) from error
