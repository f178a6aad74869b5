"""Empty files by which a starting node recognizes a journal that may lack acknowledged records.

Such a journal is valid in itself, only shorter, and the node cannot mark a copy that it never sees.
So the node marks the original. A start writes `RunningMark`s, whose names have the file's own birth
time and inode number. Copying cannot preserve a birth time, whereas renames, mounts, `chown` and
reboots do. An orderly stop adds a `StopMark`.

                    original    copy
    stopped         starts      starts
    not stopped     starts      refused: the node may have gone on writing to the original

Each mark also has the end of the synced records, and a journal that ends earlier is refused in any
case. The names carry all data, because an empty file needs no disk space and cannot be torn.

One `RunningMark` would not do, so a start writes two:

- The first stays until the start after next. A copy that is under way omits a file that is removed,
  and would then have no mark at all.
- The second is replaced every `RENEWAL` seconds, and removed at a stop. A copy that is put back
  over the original keeps the birth times of the files that exist, but has to create this one again.

An image of a whole file system looks like the original. So does any folder from a file system
without birth times, where only `DataFolders.guard` protects against copies.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple, TypeVar

from raftcoord.consensus.environment import Disk
from raftcoord.consensus.storage import segments
from raftcoord.consensus.storage.recovery import Recovered, damaged
from raftcoord.consensus.storage.segments import Watermark
from raftcoord.errors import DataDamaged

RENEWAL: Final = 600.0
"""Seconds between two renewals. More would often fail an rsync that precedes a planned stop."""


class RunningMark(NamedTuple):
    """Mark of a running process. `number` and `end` are the `Watermark` at which it was written."""

    incarnation: int
    boot: int
    number: int
    end: int
    birth_time: int
    inode: int


class StopMark(NamedTuple):
    """Mark of a process that has acknowledged nothing after the `Watermark` (`number`, `end`)."""

    incarnation: int
    boot: int
    number: int
    end: int


_Mark = TypeVar("_Mark", RunningMark, StopMark)
_PREFIXES: Final = {RunningMark: "running-", StopMark: "stopped-"}
_DRAFT: Final = "mark.tmp"


def mark_running(disk: Disk, folder: str, incarnation: int, boot: int, since: Watermark) -> None:
    """Write both marks of this process, and remove the outdated ones. Blocks."""
    former = _names(disk, folder, RunningMark) + _names(disk, folder, StopMark)
    earlier = [it for it in _marks(RunningMark, former, incarnation) if it.boot < boot]
    _add_running(disk, folder, incarnation, boot, since)
    _add_running(disk, folder, incarnation, boot, since)
    # Without marks of its own, this process would be judged by that of the earlier one.
    if earlier and _of_boot(disk, folder, incarnation, boot):
        former.remove(_name(min(_of_last_boot(earlier))))
    _remove(disk, folder, former)  # last, so that a copy made meanwhile has a mark


def renew(disk: Disk, folder: str, incarnation: int, boot: int, since: Watermark) -> None:
    """Replace the second mark of this process, unless nothing was written since. Blocks."""
    present = _of_boot(disk, folder, incarnation, boot)
    if len(present) > 1 and since > (present[-1].number, present[-1].end):
        _add_running(disk, folder, incarnation, boot, since)
        _remove(disk, folder, [_name(mark) for mark in present[1:]])


def mark_stopped(disk: Disk, folder: str, incarnation: int, boot: int, end: Watermark) -> None:
    """Record that this process acknowledges nothing after `end`. Blocks."""
    disk.open(f"{folder}/{_name(StopMark(incarnation, boot, *end))}", create=True).close()
    present = _of_boot(disk, folder, incarnation, boot)
    _remove(disk, folder, [_name(mark) for mark in present[1:]])


def _of_boot(disk: Disk, folder: str, incarnation: int, boot: int) -> list[RunningMark]:
    """Return the marks of one process, oldest first."""
    present = _marks(RunningMark, disk.list(folder), incarnation)
    return sorted(mark for mark in present if mark.boot == boot)


def _of_last_boot(runs: list[RunningMark]) -> list[RunningMark]:
    """Return the marks of the latest process among these."""
    last_boot = max((mark.boot for mark in runs), default=0)
    return [mark for mark in runs if mark.boot == last_boot]


def _add_running(disk: Disk, folder: str, incarnation: int, boot: int, since: Watermark) -> None:
    draft = f"{folder}/{_DRAFT}"
    if disk.exists(draft):
        disk.remove(draft)
    disk.open(draft, create=True).close()
    if (birth_time := disk.birth_time(draft)) is None:
        disk.remove(draft)
    else:
        mark = RunningMark(incarnation, boot, *since, birth_time, disk.inode(draft).number)
        disk.rename(draft, f"{folder}/{_name(mark)}")


def _remove(disk: Disk, folder: str, names: list[str]) -> None:
    for name in names:
        disk.remove(f"{folder}/{name}")
    disk.sync_dir(folder)


def has_copied_mark(disk: Disk, folder: str, incarnation: int) -> bool:
    """Return whether the folder may be a running node's copy, without reading its journal."""
    present = list(_marks(RunningMark, disk.list(folder), incarnation))
    return any(_is_copy(disk, folder, mark) for mark in _of_last_boot(present))


def incompleteness(disk: Disk, folder: str, found: Recovered) -> DataDamaged | None:
    """Return the error for a journal that may lack acknowledged records, or None. Blocks."""
    last_file = f"{folder}/{segments.name(found.number)}"
    if found.is_stale:
        problem = (
            "the journal ends here, but the node had acknowledged more when it found its files"
            " deleted or replaced. If the original folder exists, put it back"
        )
        return damaged(last_file, found.end, problem)
    names = disk.list(folder)
    incarnation = found.header.incarnation
    stops = list(_marks(StopMark, names, incarnation))
    runs = list(_marks(RunningMark, names, incarnation))
    longest = max([(it.number, it.end) for it in stops + runs], default=(0, 0))
    # After a damaged record, the node abstains instead.
    if (found.number, found.end) < longest and found.cut != "damaged":
        problem = (
            "the journal ends here, but was once longer. If this folder is a copy, start on the"
            " original, or stop the node and copy that again"
        )
        return damaged(last_file, found.end, problem)
    # Not the journal's own boot: a copy may list the folder before a restart, and read it after.
    latest = _of_last_boot(runs)
    if any(stop.boot >= mark.boot for stop in stops for mark in latest):
        return None
    watermarks = list(filter(None, map(segments.watermark_of, names)))
    for mark in latest:
        # A later watermark says how much the node had acknowledged, and this journal reaches it.
        is_vouched_for = any(watermark > (mark.number, mark.end) for watermark in watermarks)
        if not is_vouched_for and _is_copy(disk, folder, mark):
            text = (
                f"{folder} was copied from a node that had not been stopped, so it may lack"
                " acknowledged writes. Start on the original, or stop the node and copy that again."
                " Only if the node had crashed before this copy was made, and has not run since,"
                f" delete the files {folder}/running-* and start again"
            )
            if found.contents.boot > mark.boot:  # those versions neither write nor remove marks
                text += (
                    ". But if a version before 0.9.0 has run on this copy, the original may be"
                    " outdated too. Then delete those files if the node was not running when the"
                    " copy was made, and has not run on the original since. If it has run on both,"
                    " keep both, and replace the node's data"
                )
            return DataDamaged(text, file=f"{folder}/{_name(mark)}", offset=0)
    return None


def _is_copy(disk: Disk, folder: str, mark: RunningMark) -> bool:
    path = f"{folder}/{_name(mark)}"
    if (birth_time := disk.birth_time(path)) is None:
        return disk.inode(path).number != mark.inode
    # Only a later time counts: after a power failure, btrfs of before 2025 can report nonsense.
    return birth_time > mark.birth_time


def _name(mark: RunningMark | StopMark) -> str:
    return f"{_PREFIXES[type(mark)]}{'-'.join(map(str, mark))}"


def _names(disk: Disk, folder: str, kind: type[RunningMark | StopMark]) -> list[str]:
    """Return the names of all marks of one kind, whatever their incarnation."""
    return [name for name in disk.list(folder) if name.startswith(_PREFIXES[kind])]


def _marks(kind: type[_Mark], names: list[str], incarnation: int) -> Iterator[_Mark]:
    """Yield the marks of one kind that belong to an incarnation."""
    for name in names:
        numbers = name.removeprefix(_PREFIXES[kind]).split("-")
        if len(numbers) == len(kind._fields) and all(map(str.isdecimal, numbers)):
            mark = kind._make(map(int, numbers))
            if mark.incarnation == incarnation:
                yield mark
