"""Replacement of a running node's damaged files from memory, which holds its whole state.

1. If a file is missing, or the journal's path leads to another folder, suspend the journal. The
   node then acknowledges nothing that a restart would not find, as if its disk hung.
2. Put a watermark beside any journal at that path, so that a restart rejects a stale copy.
3. Create or adopt the deleted folders. A folder that exists elsewhere has to come back. If no
   file is missing then, resume the journal.
4. If a journal file is damaged, allocate its replacement. A full disk fails here, and does no harm.
5. Write a snapshot, unless an intact one has all applied entries.
6. Wait for the journal's spare file. The replacement takes its number.
7. Write the term, the vote, that snapshot's marker and all later entries to the replacement. Its
   sync ends the suspension.

The journal and the snapshotter delete the old files once the new ones are durable. A failed attempt
is repeated for as long as a restart would read a damaged file.

`storage.verification` finds the damage. It reads 1.25 MiB/s, on Linux past the page cache, and
pauses for a minute between passes. A leader checks its snapshot at once if a follower rejects it.
A node must not acknowledge into lost files for that long, so it also looks for its folders every
second.
"""

import errno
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
CANNOT_WRITE: Final = (
    "This node cannot write its folder again. Put the original folder back, or follow the runbook"
    " 'Replace lost or damaged data'"
)


def is_denied(error: BaseException | None) -> bool:
    """Return whether the node may not write at its path, as under `ProtectSystem=strict`."""
    return isinstance(error, OSError) and error.errno in (errno.EROFS, errno.EACCES, errno.EPERM)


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
        self.verifier = Verifier(
            core.environment,
            needed=self._presumed_intact,
            is_in_place=core.log.folders.is_in_place,
            on_damage=self._on_damage,
        )
        core.log.folders.add(core.snapshots.folder)
        self._missing: set[str] = set()
        """The damaged files that can come back, as a moved folder does."""
        self._swapped: frozenset[str] = frozenset()
        """The journal's paths that have led to another file. They stay lost, because only the last
        file can be compared with its path, and only while it is open.
        """
        self._has_adopted = False
        """Whether the journal's folder is a new one, in which no replacement has begun yet."""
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
        """Look for lost folders and files in the bulk lane, restore the folders, and repair."""
        core = self._core
        log = core.log
        needed = self._needed()
        journal = [file.path for file in log.stored_files()]
        # Only during a suspension does the watermark cover all that this node has acknowledged.
        was_suspended = log.is_suspended
        watermark = log.watermark
        has_last_file = log.file_check()
        guard_copy = log.guard_copy() if was_suspended else None
        restorations = log.folders.restorations
        # A deleted folder takes the journal's files from the oldest on, and a deleted spare file
        # becomes the newest. Looking for those in between would only occupy the lane.
        between = set() if self.damaged or was_suspended else set(journal[1:-1])
        has_adopted = self._has_adopted
        swapped = set(self._swapped)
        displaced: list[str] = []
        missing: list[str] = []

        def look() -> None:
            displaced.extend(log.folders.displaced())
            exists = core.environment.disk.exists
            lost = {path for path in needed if path not in between and not exists(path)}
            if has_adopted or log.folder in displaced:
                lost.update(journal)  # the names may belong to a stale copy
            elif not has_last_file():
                (swapped if exists(journal[-1]) else lost).add(journal[-1])
            missing.extend(path for path in needed if path in lost or path in swapped)
            if guard_copy is not None:
                guard_copy()
            if was_suspended or log.folder not in displaced:
                log.folders.restore(displaced, watermark)

        def done(_: None, error: BaseException | None) -> None:
            self._is_looking = False
            self._look_at = core.now() + LOOK_INTERVAL
            self._swapped = frozenset(swapped.intersection(needed))
            if not (displaced or missing or error or self.damaged or log.is_suspended):
                return
            with core.stop_on_error():
                if log.folder in displaced and log.folders.restorations > restorations:
                    self._note_adoption(has_succeeded=error is None)
                # The node has kept running during the look. If it needs a new file by now, or is
                # writing one, the look does not prove that a restart would find everything. Nor
                # does a look that has skipped files. It may suspend the journal, but not resume it.
                is_unchanged = self._needed().keys() <= needed.keys() and not log.is_replacing
                is_complete = is_unchanged and error is None and not (displaced or between)
                self._update_damage(needed, missing, is_complete=is_complete)
                if log.folder in displaced or self._lacks_any(missing):
                    self._suspend()
                elif was_suspended and log.is_suspended and is_complete:
                    log.resume()
                    core.host.wake()
                self._take_next_step(error, was_suspended=was_suspended)

        self._is_looking = True
        core.environment.run(look, done, lane="bulk")

    def _take_next_step(self, error: BaseException | None, *, was_suspended: bool) -> None:
        """After a look, report its error, look again to guard a stale copy, or begin a repair."""
        if error is not None:
            self._log_failure(f"{error}. {CANNOT_WRITE}" if is_denied(error) else str(error))
        elif self._core.log.is_suspended and not was_suspended:
            self._look()
        elif self._is_attempt_due():
            self._attempt()

    def _note_adoption(self, *, has_succeeded: bool) -> None:
        """Record that the folder at the journal's path may be a new one, and warn of a copy."""
        if has_succeeded:
            text = "%s: writing to %s again; if it was moved, never start on the moved copy"
            _log.warning(text, self._core.me, self._core.log.folder)
        self._has_adopted = True

    def _lacks_any(self, missing: list[str]) -> bool:
        """Return whether a restart after the next sync would need one of these files."""
        core = self._core
        marker = core.log.snapshot
        paths = [] if core.log.is_replacing else [file.path for file in core.log.stored_files()]
        if marker is not None:
            paths.append(core.snapshots.path(marker))
        return any(path in missing for path in paths)

    def _suspend(self) -> None:
        core = self._core
        if not core.log.is_suspended:
            text = "%s: a restart would not find this node's files, so it acknowledges no writes"
            _log.error(text, core.me)
            core.log.suspend()
            core.required_sync = core.log.position

    def _update_damage(
        self, needed: Collection[str], missing: list[str], *, is_complete: bool
    ) -> None:
        """Record the result of a look, which began when the files in `needed` were needed.

        Compaction can drop a deleted file whose successor is deleted too. So damage ends only here,
        once the look has seen the successor.

        Args:
            is_complete: whether the look has found the folders, and seen all that is needed now.
        """
        for path in missing:
            if path in self._presumed_intact():
                self._record_damage(path, MISSING)
        if any(path not in self.damaged for path in missing):
            return  # compaction has dropped it during the look
        for path in list(self.damaged):
            if path not in needed and path not in self._needed():
                _log.warning("%s: the damaged file %s has been replaced", self._core.me, path)
                self.last_replaced = path
                self._forget(path)
            elif is_complete and path in self._missing and path not in missing:
                _log.warning("%s: %s is in its place again", self._core.me, path)
                self._forget(path)

    def _forget(self, path: str) -> None:
        self.damaged.remove(path)
        self._missing.discard(path)
        self._last_failure = ""
        marker = self._snapshotter.damaged
        if marker is not None and path == self._core.snapshots.path(marker):
            self._snapshotter.damaged = None

    def _is_attempt_due(self) -> bool:
        core = self._core
        is_busy = self._is_attempting or core.log.is_replacing
        is_damaged = any(path in self._needed() for path in self.damaged)
        return is_damaged and not is_busy and core.now() >= self._retry_at

    def _needed(self) -> dict[str, StoredFile]:
        """Return the files that a restart would read now or after the next sync, by path."""
        core = self._core
        files = core.log.stored_files()
        for marker in filter(None, (core.log.durable_snapshot, core.log.snapshot)):
            path = core.snapshots.path(marker)
            files.append(StoredFile(path, marker.size, marker.size, marker.crc))
        return {file.path: file for file in files}

    def _presumed_intact(self) -> dict[str, StoredFile]:
        """Return the needed files that are not known to be damaged."""
        return {path: file for path, file in self._needed().items() if path not in self.damaged}

    def _on_damage(self, path: str, problem: str) -> None:
        """Act on the verifier's finding, which can be the first sign of a lost folder."""
        self._record_damage(path, problem)
        if problem == MISSING:
            self._suspend()
            # If the guard fails, the next look repeats it and logs the error.
            self._core.environment.run(self._core.log.guard_copy(), lambda *_: None, lane="bulk")

    def _record_damage(self, path: str, problem: str) -> None:
        core = self._core
        text = "%s: %s is damaged: %s; replacing it from memory, so do not stop this node"
        _log.error(text, core.me, path, problem)
        self.damaged.append(path)
        core.counters["damaged_files"] += 1
        if problem == MISSING:
            self._missing.add(path)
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
            core.log.retry_allocation()  # the spare file may have waited for its folder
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
            lacks_snapshot = core.log.snapshot and core.log.snapshot == self._snapshotter.damaged
            if core.log.is_suspended and lacks_snapshot:
                self._end_attempt(core.log.discard(replacement, "no snapshot was written"))
            else:
                failure = core.log.replace_files(replacement)
                self._has_adopted &= failure is not None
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
