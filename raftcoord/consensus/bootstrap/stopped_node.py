"""What a member that was stopped has on its disk, and a new cluster that begins with it.

It is for the last one of a cluster whose majority is lost. Nobody can tell any more which of the
entries behind its commit index were committed: they are kept apart, and whoever reads them decides.

The new cluster's first data takes the place of the old one's with the rename of one file: a journal
that begins anew, with a higher number than all that are there (`recovery`). Ended before that, the
old data is as it was; ended after it, the next start removes what is left of it.
"""

from collections.abc import Iterable, Iterator
from contextlib import closing
from dataclasses import replace

from raftcoord.consensus.bootstrap import backups
from raftcoord.consensus.environment import Environment
from raftcoord.consensus.raft.core import (
    CONFIGURATION,
    HEADER,
    KINDS,
    REGULAR,
    StateMachine,
    time_of,
)
from raftcoord.consensus.rules.membership import EMPTY, Configuration, decode_configuration
from raftcoord.consensus.settings import NodeSettings
from raftcoord.consensus.storage import recovery
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.records import Entry
from raftcoord.consensus.storage.snapshots import Snapshots
from raftcoord.errors import CannotApply, ConfigInvalid, DataLocked, DataMissing


class StoppedNodeData:
    """A stopped member's data, read and not changed; its folder stays locked.

    cluster: whose it is. members: as this member knows them. votes: whether it is one of the
    voters, and not a learner, removed, or there under another data folder. commit: up to where the
    log is known to be committed. last, term: of the log's last entry. cut: whether the log's end
    was damaged, and something of it may be missing.
    """

    def __init__(self, edges: Environment, settings: NodeSettings) -> None:
        """Read it; blocking.

        Raises:
            DataMissing, DataDamaged, UnknownFormat: it is not there, or cannot be trusted.
            DataLocked: the node runs. ConfigInvalid: it is another node's. OSError.
        """
        disk, data = edges.disk, settings.data
        folder = f"{data}/journal"
        if not Journal.exists(edges, folder):
            raise DataMissing(f"there is no data of a member in {data}", path=data)
        if not disk.lock(f"{data}/lock"):
            raise DataLocked.of(data)
        owner = recovery.owner(disk, folder)
        self.cluster = settings.cluster if owner is None else owner.cluster
        found = recovery.recover(disk, folder, self.cluster, settings.id)
        contents = found.contents
        self._edges, self._settings, self._found = edges, settings, found
        self._snapshots = Snapshots(edges, f"{data}/snapshots", cluster=self.cluster)
        self._marker = marker = contents.snapshot
        self.members, first = EMPTY, 0
        self.commit, self.last, self.term = contents.commit, 0, 0
        if marker is not None:
            meta, chunks = self._snapshots.load(marker)
            chunks.close()
            self.members, first = decode_configuration(meta.configuration), marker.index
            self.commit, self.last, self.term = max(self.commit, first), first, marker.term
        self._entries: list[Entry] = []
        if marker is None or contents.holds(first, marker.term) or self._follows(first):
            self._entries = [entry for entry in contents.entries if entry[1] > first]
        for command, index, term in self._entries:
            self.last, self.term = index, term
            if command[:1] == CONFIGURATION:
                self.members = decode_configuration(command[HEADER:])
        member = self.members.members.get(settings.id)
        mine = found.header.incarnation
        self.votes = member is not None and member.voter and member.incarnation == mine
        self.cut = found.cut == "damaged" or contents.tail_cut

    def _follows(self, index: int) -> bool:
        """Whether the log goes on where the snapshot ends; as `Journal.open` has it."""
        entries = self._found.contents.entries
        return bool(entries) and entries[0][1] == index + 1

    def restore(self, machine: StateMachine) -> None:
        """Give a machine the state up to the commit index.

        Raises DataDamaged, and NodeTooOld and others of CannotApply.
        """
        if self._marker is not None:
            _, chunks = self._snapshots.load(self._marker)
            with closing(chunks):
                machine.restore(chunks)
        _apply(machine, (entry for entry in self._entries if entry[1] <= self.commit))

    def go_on(self, machine: StateMachine) -> None:
        """Give it what stands behind the commit index. Raises CannotApply."""
        _apply(machine, (entry for entry in self._entries if entry[1] > self.commit))

    def fork_cluster(self, chunks: Iterator[bytes], *, index: int, clock: int) -> None:
        """Let the new cluster that the settings name begin here, with this member alone; blocking.

        Args:
            chunks: its first state. index, clock: of the last entry in it.

        Raises:
            ConfigInvalid: it has the old one's name. OSError: nothing was changed.
        """
        settings = self._settings
        if self.cluster == settings.cluster:
            raise ConfigInvalid(
                f"{settings.data} is of {self.cluster} already: a new cluster needs another"
                " cluster.name",
                field="cluster.name",
            )
        alone = {settings.id: settings.members[settings.id]}
        birth = int.from_bytes(self._edges.random_bytes(6)) or 1
        backups.begin(
            self._edges,
            replace(settings, members=alone),
            chunks,
            index=index,
            clock=clock,
            birth=birth,
            number=self._found.highest + 1,
        )


def others(members: Configuration, me: str) -> dict[str, tuple[str, str]]:
    """The other members, and where they were: for members and for callers."""
    found = members.members.items()
    return {name: (member.peer, member.http) for name, member in found if name != me}


def _apply(machine: StateMachine, entries: Iterable[Entry]) -> None:
    for command, index, term in entries:
        if command[:1] not in KINDS:
            text = f"entry {index} is of a kind unknown here: use a newer version of raftcoord"
            raise CannotApply(text, index=index)
        payload = command[HEADER:] if command[:1] == REGULAR else b""
        machine.apply(index, term, time_of(command), payload)
