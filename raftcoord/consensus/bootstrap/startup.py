"""Opening or creating the journal when a node starts.

A member that may have voted or acknowledged entries never starts empty on its own.
"""

from raftcoord.consensus.environment import Environment
from raftcoord.consensus.raft.core import CONFIGURATION, NO_OP, stamp
from raftcoord.consensus.rules.membership import Configuration, Member, encode_configuration
from raftcoord.consensus.settings import NodeSettings
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.records import Entry
from raftcoord.errors import DataMissing


def require_data(settings: NodeSettings, environment: Environment) -> None:
    """Raise DataMissing if a normal start finds no journal."""
    if settings.start == "normal" and not Journal.exists(environment, _path(settings)):
        raise DataMissing(
            f"{settings.data} holds no data, and {settings.id} may have voted before: bring it"
            " back as a learner with `serve --join` (in the local cluster: `python3 -m cluster"
            f" rejoin {settings.id}`); --init is for a new cluster",
            path=settings.data,
        )


def open_journal(settings: NodeSettings, environment: Environment) -> Journal:
    """Open the journal, or create it on the first start. The caller must hold the folder's lock.

    Raises DataMissing and the errors of `Journal.open` and `Journal.create`.
    """
    path = _path(settings)
    require_data(settings, environment)  # check again now that the folder is locked
    if not Journal.exists(environment, path):
        if settings.start == "init" and environment.disk.exists(f"{settings.data}/snapshots"):
            # The snapshot folder is created after the journal, so a journal once existed.
            raise DataMissing(
                f"{settings.data} had data, and its journal is gone: put it back; or move the"
                f" folder away, and then bring {settings.id} back as a learner (serve --join),"
                " or start a new cluster",
                path=settings.data,
            )
        return _create(settings, environment)
    return Journal.open(
        environment,
        path,
        cluster=settings.cluster,
        node=settings.id,
        segment_bytes=settings.segment_bytes,
    )


def _create(settings: NodeSettings, environment: Environment) -> Journal:
    base: list[Entry] = [(NO_OP, 0, 0)]
    incarnation = 0
    if settings.start == "init":
        members = {
            name: Member(address.peer, address.http)
            for name, address in sorted(settings.members.items())
        }
        first = stamp(CONFIGURATION, 0, encode_configuration(Configuration(members)))
        base.append((first, 1, 0))
    else:
        incarnation = int.from_bytes(environment.random_bytes(6), "big") + 1
    return Journal.create(
        environment,
        _path(settings),
        cluster=settings.cluster,
        node=settings.id,
        incarnation=incarnation,
        base=base,
        commit=base[-1][1],
        segment_bytes=settings.segment_bytes,
    )


def _path(settings: NodeSettings) -> str:
    return f"{settings.data}/journal"
