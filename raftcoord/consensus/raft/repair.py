"""Replacement of a running node's damaged files from memory, which holds its whole state.

1. Create the deleted folders again. A moved or unmounted one stays damage.
2. If a journal file is damaged, allocate its replacement. A full disk fails here, and does no harm.
3. Write a snapshot, unless an intact one has all applied entries.
4. Wait for the journal's spare file. The replacement takes its number.
5. Write the term, the vote, that snapshot's marker and all later entries to the replacement.

The journal and the snapshotter delete the old files once the new ones are durable. A failed attempt
is repeated for as long as a restart would read a damaged file.

`storage.verification` finds the damage. It reads 1.25 MiB/s, on Linux past the page cache, and
pauses for a minute between passes. A leader checks its snapshot at once if a follower rejects it.
A node must not pass for intact for that long after its folder was deleted, so it also looks for its
folders every second.
"""

import logging
from collections.abc import Collection
from functools import partial
from typing import Any, Final

from raftcoord.consensus.raft.core import Core
from raftcoord.consensus.raft.snapshotter import Snapshotter
from raftcoord.consensus.storage.replacement import Replacement
from raftcoord.consensus.storage.verification import MISSING, StoredFile, Verifier

_log = logging.getLogger("raftcoord.consensus")

RETRY_DELAY: Final = 2.0
"""Seconds between the end of one attempt and the start of the next."""
LOOK_INTERVAL: Final = 1.0
"""Seconds between two looks for the folders, while no file is damaged."""


class Repair:
    """The damaged files of one member, and the attempts to replace them.

    Attributes:
        damaged: paths of the damaged files that a restart would still read.
        last_replaced: path of the last damaged file that was replaced; None if there was none.
    """

    def __init__(self, core: Core, snapshotter: Snapshotter) -> None:
        self._core = core
        self._snapshotter = snapshotter
        self.damaged: list[str] = []
        self.last_replaced: str | None = None
        self.verifier = Verifier(core.environment, self._presumed_intact, self._found)
        core.log.folders.add(core.snapshots.folder)
        self._is_displaced = False
        """Whether the journal's folder has left its place since the journal was last replaced. The
        names may then lead to a copy, which lacks all that the node has written since."""
        self._is_looking = False
        self._look_at = core.now() + LOOK_INTERVAL
        self._is_attempting = False
        self._retry_at = 0.0
        self._last_failure = ""
        core.counters["damaged_files"] = 0
        snapshotter.sender.suspect = lambda it: self.verifier.verify_now(core.snapshots.path(it))

    def check(self) -> None:
        """Continue verifying and replacing. The driver calls this periodically."""
        if not self._is_looking and (self.damaged or self._core.now() >= self._look_at):
            self._look()
        self.verifier.advance()

    def _look(self) -> None:
        """Restore the folders and look for deleted files in the bulk lane, and then repair."""
        core, needed = self._core, self._needed()
        # A deleted folder takes the journal's files from the oldest on, and a deleted spare file
        # becomes the newest. Looking for those in between would only occupy the lane.
        between = {file.path for file in core.log.stored_files()[1:-1]}
        missing: list[str] = []
        is_displaced = False

        def look() -> None:
            nonlocal is_displaced
            try:
                core.log.folders.restore(core.log.folder, core.snapshots.folder)
            finally:
                is_displaced = core.log.folders.was_displaced(core.log.folder)
                exists = core.environment.disk.exists
                missing.extend(path for path in needed if path not in between and not exists(path))

        def done(_: None, error: BaseException | None) -> None:
            self._is_looking, self._look_at = False, core.now() + LOOK_INTERVAL
            self._is_displaced |= is_displaced
            with core.stop_on_error():
                self._update_damage(needed, missing)
                if error is not None:
                    self._log_failure(str(error))
                elif self._is_attempt_due():
                    self._attempt()

        self._is_looking = True
        core.environment.run(look, done, lane="bulk")

    def _update_damage(self, needed: Collection[str], missing: list[str]) -> None:
        """Record the result of a look, which began when the files in `needed` were needed.

        Compaction can drop a deleted file whose successor is deleted too. So damage ends only here,
        once the look has seen the successor.
        """
        for path in missing:
            if path in self._presumed_intact():
                self._found(path, MISSING)
        for file in self._core.log.stored_files() if self._is_displaced else ():
            if file.path not in self.damaged:
                self._found(file.path, "its folder was deleted, moved or exchanged")
        if any(path not in self.damaged for path in missing):
            return  # compaction has dropped it during the look
        for path in [path for path in self.damaged if path not in {*needed, *self._needed()}]:
            _log.warning("%s: the damaged file %s has been replaced", self._core.me, path)
            self.damaged.remove(path)
            self.last_replaced, self._last_failure = path, ""

    def _is_attempt_due(self) -> bool:
        core = self._core
        is_busy = self._is_attempting or core.log.is_replacing
        is_damaged = any(path in self._needed() for path in self.damaged)
        return is_damaged and not is_busy and core.now() >= self._retry_at

    def _needed(self) -> dict[str, StoredFile]:
        """Return the files that a restart would read, by path."""
        core = self._core
        files = core.log.stored_files()
        if (marker := core.log.durable_snapshot) is not None:
            path = core.snapshots.path(marker)
            files.append(StoredFile(path, marker.size, marker.size, marker.crc))
        return {file.path: file for file in files}

    def _presumed_intact(self) -> dict[str, StoredFile]:
        """Return the needed files that are not known to be damaged."""
        return {path: file for path, file in self._needed().items() if path not in self.damaged}

    def _found(self, path: str, problem: str) -> None:
        core = self._core
        text = "%s: %s is damaged: %s; replacing it from memory, so do not stop this node"
        _log.error(text, core.me, path, problem)
        self.damaged.append(path)
        core.counters["damaged_files"] += 1
        marker = core.log.snapshot
        if marker is not None and path == core.snapshots.path(marker):
            self._snapshotter.damaged = marker

    def _attempt(self) -> None:
        core = self._core
        self._is_attempting = True
        if not any(file.path in self.damaged for file in core.log.stored_files()):
            self._snapshotter.snapshot_with(core.applied, lambda _: self._end_attempt())
        elif core.log.full:
            self._end_attempt("the disk is full")
        else:
            core.log.allocate_replacement(self._allocated)

    def _allocated(self, replacement: Any, error: BaseException | None) -> None:
        if error is not None:
            self._end_attempt(str(error))
            return
        core = self._core
        replace = partial(self._replace, replacement)
        # On a slow disk, steady writes take each spare file as soon as it exists. An attempt that
        # did not wait for the next one would never find any.
        self._snapshotter.snapshot_with(core.applied, lambda _: core.log.after_allocation(replace))

    def _replace(self, replacement: Replacement) -> None:
        """Replace the journal. If the snapshot has failed, more entries go into the new file."""
        core = self._core
        with core.stop_on_error():
            failure = core.log.replace_files(replacement)
            if failure is None:
                self._is_displaced = False
            self._end_attempt(failure)
            core.host.wake()

    def _end_attempt(self, failure: str | None = None) -> None:
        self._is_attempting, self._retry_at = False, self._core.now() + RETRY_DELAY
        if failure is not None:
            self._log_failure(failure)

    def _log_failure(self, failure: str) -> None:
        if failure != self._last_failure:
            self._last_failure = failure
            text = "%s: the damaged files cannot be replaced yet: %s"
            _log.warning(text, self._core.me, failure)
