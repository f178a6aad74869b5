"""Undo log of the changes that a node has not synced, for simulating a power cut.

Killing a process loses nothing, because its writes survive in the page cache. So the faulty node
saves the old state before each change and discards it when the change is synced. After killing the
node, the nemesis restores some or all of the saved state.

Durability follows fsync(2): syncing a file makes its content and length durable but not its name,
which requires syncing the folder. Creating a folder counts as durable at once.

The log lives on disk because snapshots are written by a forked child, and because unsynced changes
stay unsynced across restarts of the process.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

PAGE = 4096
_RECORD = struct.Struct(f"<?QQ{PAGE}s")
"""Whether the page became durable, the file size, the page number and the page's old content."""


class UnsyncedChanges:
    """Undo log of one data folder. Paths outside that folder are not tracked.

    The log is kept inside the folder, so that wiping a node also removes it. For a file with
    unsynced writes, `<inode>.tmp` holds the old pages. For a folder with unsynced names,
    `<inode>.names` holds hard links to its files as of the last sync.
    """

    def __init__(self, data: Path) -> None:
        self._data = data.resolve()
        self._logs = self._data / ".unsynced"

    def tracks(self, path: str) -> bool:
        """Return whether the path is inside the data folder."""
        return Path(path).resolve().is_relative_to(self._data)

    @contextmanager
    def writing(self, fd: int, begin: int, end: int, *, durable: bool = False) -> Iterator[None]:
        """Log a change that the `with` block makes to a file's length or to bytes `begin` to `end`.

        Args:
            durable: the block makes these bytes and the length durable, but not earlier writes.
        """
        pages = range(begin // PAGE, max(begin, end - 1) // PAGE + 1)
        if durable:
            yield
            with self._locked():
                if self._page_log(os.fstat(fd)).exists():
                    self._append(fd, pages, durable=True)
        else:
            with self._locked():
                self._append(fd, pages, durable=False)
                yield

    def file_synced(self, fd: int) -> None:
        """Mark the content and length of a file as durable."""
        with self._locked():
            self._page_log(os.fstat(fd)).unlink(missing_ok=True)

    @contextmanager
    def changing_name(self, path: str) -> Iterator[None]:
        """Log that the `with` block creates, removes or renames a file within its folder."""
        folder = Path(path).parent
        with self._locked():
            # A new file may reuse the inode of a deleted one and must not inherit its log.
            live = {self._page_log(file.stat()) for file in self._data.rglob("*")}
            for stale in set(self._logs.glob("*.tmp")) - live:
                stale.unlink()
            if not self._name_log(folder).exists():
                with self._scratch() as scratch:
                    for file in filter(Path.is_file, folder.iterdir()):
                        os.link(file, scratch / file.name)
                    scratch.rename(self._name_log(folder))
            yield

    def folder_synced(self, path: str) -> None:
        """Mark the names in a folder as durable."""
        with self._locked(), self._scratch() as scratch:
            if (names := self._name_log(Path(path))).exists():
                names.rename(scratch)

    def drop(self, random: Random) -> int:
        """Undo unsynced changes of a stopped node and return the number of lost pages and names.

        The disk keeps none of the unsynced pages, the ones written first, or a random subset.
        """
        survivors, lost = random.choice(("none", "first", "some")), 0
        with self._locked():
            for folder in filter(Path.is_dir, self._paths()):
                # The file system may have committed its own journal just before the cut.
                if survivors == "none" or random.random() < 0.5:
                    lost += self._restore_names(folder)
            for file in self._paths():
                if file.is_file() and self._page_log(file.stat()).exists():
                    lost += self._restore_pages(file, survivors, random)
            shutil.rmtree(self._logs)
        return lost

    def _restore_names(self, folder: Path) -> int:
        saved = self._name_log(folder)
        if not saved.exists():
            return 0
        current, durable = (
            {(file.name, file.stat().st_ino) for file in each.iterdir() if file.is_file()}
            for each in (folder, saved)
        )
        for name, _ in current - durable:
            (folder / name).unlink()
        for name, _ in durable - current:
            (saved / name).rename(folder / name)
        return len(current ^ durable)

    def _restore_pages(self, file: Path, survivors: str, random: Random) -> int:
        size: int | None = None
        pages: dict[int, bytes] = {}
        with self._page_log(file.stat()).open("rb") as log:
            while len(record := log.read(_RECORD.size)) == _RECORD.size:
                durable, logged_size, page, old = _RECORD.unpack(record)
                if durable or size is None:
                    size = logged_size
                if durable:
                    pages.pop(page, None)
                else:
                    pages.setdefault(page, old)
        lost = list(pages)
        if survivors == "first":
            del lost[: random.randint(0, len(lost))]
        elif survivors == "some":
            lost = [page for page in lost if random.random() < 0.5]
        if size is not None and file.stat().st_size < size:
            lost = list(pages)  # undoing a truncation also restores the content
        with file.open("r+b") as stream:
            for page in lost:
                stream.seek(page * PAGE)
                stream.write(pages[page])
            if size is not None:
                stream.truncate(size)
        return len(lost)

    def _append(self, fd: int, pages: range, *, durable: bool) -> None:
        status = os.fstat(fd)
        if not status.st_nlink:
            return
        with self._page_log(status).open("ab") as log:
            if torn := log.tell() % _RECORD.size:  # an earlier process was killed while logging
                log.truncate(log.tell() - torn)
            for page in pages:
                old = os.pread(fd, PAGE, page * PAGE)
                log.write(_RECORD.pack(durable, status.st_size, page, old))

    def _paths(self) -> list[Path]:
        inside = (path for path in self._data.rglob("*") if not path.is_relative_to(self._logs))
        return [self._data, *sorted(inside)]

    def _page_log(self, status: os.stat_result) -> Path:
        return self._logs / f"{status.st_ino}.tmp"

    def _name_log(self, folder: Path) -> Path:
        return self._logs / f"{folder.stat().st_ino}.names"

    @contextmanager
    def _scratch(self) -> Iterator[Path]:
        """Yield an empty folder: renaming from or to it changes a name log atomically."""
        scratch = self._logs / "scratch"
        shutil.rmtree(scratch, ignore_errors=True)
        scratch.mkdir()
        yield scratch
        shutil.rmtree(scratch, ignore_errors=True)

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Exclude the node's other threads and its forked children."""
        self._logs.mkdir(exist_ok=True)
        fd = os.open(self._logs, os.O_RDONLY)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX)
            yield
        finally:
            os.close(fd)
