"""The backup with which a new cluster begins, and the script that restores it on each host."""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from raftcoord.cli.backups.hazards import ancestors, snapshot_hazards
from raftcoord.cli.backups.snapshots import describe_contents, read_backup
from raftcoord.cli.deploy import texts
from raftcoord.cli.deploy.addresses import parse_name, refusal
from raftcoord.cli.shared.posix import require_posix
from raftcoord.machine.successor import Successor


@dataclass(frozen=True)
class Restore:
    """A verified backup.

    Attributes:
        lineage: its cluster, after those that this one was restored from.
        after: the values of `--after`.
        summary: the lines that the operator must read.
    """

    checksum: str
    lineage: list[str]
    after: Sequence[str]
    summary: list[str]

    @classmethod
    def read(cls, file: Path, name: str, after: Sequence[str]) -> "Restore":
        """Verify a backup for the new cluster `name`. Raises RaftcoordError or OSError."""
        require_posix()
        state = Successor()
        cluster = read_backup(str(file.absolute()), state.restore).meta.cluster
        lineage = [*ancestors(state), cluster]
        for one in after:
            parse_name("name after --after", one)
            if one in lineage:
                raise refusal(f"the backup already descends from {one}: omit --after {one}")
        if name in (*lineage, *after):
            raise refusal(
                f"{name} is the name of an earlier cluster, which may still have members and"
                " clients: choose a new name"
            )
        with file.open("rb") as opened:
            checksum = hashlib.file_digest(opened, "sha256").hexdigest()
        summary = [
            f"{name} will begin with {cluster} as of revision {state.revision}.",
            f"{file} holds: {describe_contents(state)}. All later writes will be lost.",
            *snapshot_hazards(file.resolve(), state),
        ]
        return cls(checksum, lineage, after, summary)

    def require_follows(self, present: str) -> None:
        """Raise Malformed unless the clients and ids of the present cluster are accounted for."""
        if present not in (*self.lineage, *self.after):
            raise refusal(
                f"the backup is from {self.lineage[-1]}, but this folder is for {present}. If it is"
                f" the right backup, pass --after for each cluster since, the last being {present}"
            )

    def script(self, name: str, members: texts.Members) -> str:
        """Return restore.sh."""
        return texts.shipped(
            "restore.sh",
            name=name,
            predecessors=" ".join((*self.lineage, *self.after)),
            nodes=texts.urls(members),
            checksum=self.checksum,
            after=" ".join(f"--after {one}" for one in self.after),
        )
