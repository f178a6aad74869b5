"""Recovery from the last member of a cluster that has lost its majority.

It is impossible to tell which entries after the member's commit index were committed. They are
applied in a separate step, so the caller decides whether to keep them.

The new cluster's data replaces the old with one rename: of a new journal's first file, which has a
higher number than all existing files (see `storage.recovery`). A crash before the rename leaves the
old data intact. After the rename, the next start removes the old files.
"""

from collections.abc import Iterable, Iterator
from contextlib import closing
from dataclasses import replace

from raftcoord.consensus.bootstrap import backups
from raftcoord.consensus.environment import Environment
from raftcoord.consensus.raft.core import CONFIGURATION, HEADER, KINDS, REGULAR, time_of
from raftcoord.consensus.raft.interfaces import StateMachine
from raftcoord.consensus.rules.membership import EMPTY, Configuration, decode_configuration
from raftcoord.consensus.settings import NodeSettings
from raftcoord.consensus.storage import marks, recovery
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.records import Entry
from raftcoord.consensus.storage.snapshots import Snapshots
from raftcoord.errors import CannotApply, ConfigInvalid, DataLocked, DataMissing


class StoppedNodeData:
    """Data of a stopped member. Reading changes nothing, and the folder stays locked.

    Attributes:
        cluster: name of the cluster that the data belongs to.
        members: the latest configuration in the data.
        votes: whether this member is a voter. False for a learner, a removed member and a replaced
            incarnation.
        commit: highest index known to be committed.
        last: index of the last log entry.
        term: term of the last log entry.
        cut: whether entries may be missing: the log's end was damaged, the member had not caught up
            after a loss, or this is a stale copy.
    """

    def __init__(self, environment: Environment, settings: NodeSettings) -> None:
        """Lock and read the data folder. Blocks.

        Raises:
            DataMissing, DataDamaged, UnknownFormat: the data is missing or cannot be trusted.
            DataLocked: the node is running.
            ConfigInvalid: the data belongs to another node.
            OSError: the disk has failed.
        """
        disk, data = environment.disk, settings.data
        folder = f"{data}/journal"
        if not Journal.exists(environment, folder):
            raise DataMissing(f"no member data found in {data}", path=data)
        if not disk.lock(f"{data}/lock"):
            raise DataLocked.of(data)
        owner = recovery.owner(disk, folder)
        self.cluster = settings.cluster if owner is None else owner.cluster
        found = recovery.recover(disk, folder, self.cluster, settings.id)
        contents = found.contents
        self._environment, self._settings, self._found = environment, settings, found
        self._snapshots = Snapshots(environment, f"{data}/snapshots", cluster=self.cluster)
        self._marker = marker = contents.snapshot
        self.members, first = EMPTY, 0
        self.commit, self.last, self.term = contents.commit, 0, 0
        if marker is not None:
            meta, chunks = self._snapshots.load(marker)
            chunks.close()
            self.members, first = decode_configuration(meta.configuration), marker.index
            self.commit, self.last, self.term = max(self.commit, first), first, marker.term
        self._entries: list[Entry] = []
        # A log that neither contains the snapshot's last entry nor starts right after it is older
        # than the snapshot, or conflicts with it. It is then discarded (Raft §7).
        if marker is None or contents.holds(first, marker.term) or self._follows(first):
            self._entries = [entry for entry in contents.entries if entry[1] > first]
        for command, index, term in self._entries:
            self.last, self.term = index, term
            # The latest configuration applies even if it is not committed (Raft §6).
            if command[:1] == CONFIGURATION:
                self.members = decode_configuration(command[HEADER:])
        member = self.members.members.get(settings.id)
        mine = found.header.incarnation
        self.votes = member is not None and member.voter and member.incarnation == mine
        is_incomplete = marks.incompleteness(disk, folder, found) is not None
        self.cut = found.cut == "damaged" or contents.abstains or is_incomplete

    def _follows(self, index: int) -> bool:
        """Return whether the log starts right after the snapshot, as `Journal.open` checks."""
        entries = self._found.contents.entries
        return bool(entries) and entries[0][1] == index + 1

    def restore(self, machine: StateMachine) -> None:
        """Load the state up to the commit index into `machine`.

        Raises DataDamaged, or CannotApply and its subclasses such as NodeTooOld.
        """
        if self._marker is not None:
            _, chunks = self._snapshots.load(self._marker)
            with closing(chunks):
                machine.restore(chunks)
        _apply(machine, (entry for entry in self._entries if entry[1] <= self.commit))

    def apply_uncommitted(self, machine: StateMachine) -> None:
        """Apply the entries after the commit index. Raises CannotApply."""
        _apply(machine, (entry for entry in self._entries if entry[1] > self.commit))

    def found_cluster(self, chunks: Iterator[bytes], *, index: int, clock: int) -> None:
        """Replace the data with that of a new one-member cluster, named by the settings. Blocks.

        Args:
            chunks: the initial state.
            index: index of the last entry in that state.
            clock: cluster time of that entry.

        Raises:
            ConfigInvalid: the new cluster has the same name as the old one.
            OSError: writing failed, and nothing was changed.
        """
        settings = self._settings
        if self.cluster == settings.cluster:
            raise ConfigInvalid(
                f"{settings.data} already belongs to {self.cluster}: a new cluster needs another"
                " cluster.name",
                field="cluster.name",
            )
        alone = {settings.id: settings.members[settings.id]}
        birth = int.from_bytes(self._environment.random_bytes(6)) or 1
        backups.write_initial_data(
            self._environment,
            replace(settings, members=alone),
            chunks,
            index=index,
            clock=clock,
            birth=birth,
            number=self._found.highest + 1,
        )


def others(members: Configuration, me: str) -> dict[str, tuple[str, str]]:
    """Return the (peer, HTTP) addresses of the other members, by id."""
    found = members.members.items()
    return {name: (member.peer, member.http) for name, member in found if name != me}


def _apply(machine: StateMachine, entries: Iterable[Entry]) -> None:
    for command, index, term in entries:
        if command[:1] not in KINDS:
            text = f"entry {index} has an unknown type: use a newer version of raftcoord"
            raise CannotApply(text, index=index)
        payload = command[HEADER:] if command[:1] == REGULAR else b""
        machine.apply(index, term, time_of(command), payload)
