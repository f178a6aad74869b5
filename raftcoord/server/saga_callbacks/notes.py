"""Batching of unsuccessful attempts into log entries.

The notes let the next leader continue a backoff, and any node show the attempts. Those of one
second share an entry, and a callback that fails for a whole day costs about 330 notes. A note that
lets a transaction advance has priority: it is written at once, and ahead of any backlog.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from itertools import chain
from typing import NamedTuple, Protocol

from msgspec.msgpack import encode
from msgspec.structs import replace

from raftcoord.commands import (
    AnyCommand,
    AttemptReport,
    CallbackNote,
    NoteCallbacks,
    TransactionBounds,
)
from raftcoord.commands.access import OPERATOR, Caller
from raftcoord.errors import OutcomeUnknown, RaftcoordError
from raftcoord.server.gateway.outcomes import CommandResult

CLUSTER_CALLER = Caller(OPERATOR)
"""Caller of the commands that the cluster issues itself, which need no role."""
NOTE_DELAY = 1.0
PRIORITY_DELAY = 0.01
"""Seconds for which notes are collected into one entry."""
ENTRY_BYTES = 256 << 10
"""Size at which an entry takes no further note. One note has up to 8 KiB."""

_Key = tuple[int, str, bool]


class Log(Protocol):
    """The part of `Gateway` that records the outcomes of callbacks."""

    async def submit(self, command: AnyCommand, *, caller: Caller) -> CommandResult:
        """Execute a command and return the state machine's reply."""


class _Unwritten(NamedTuple):
    """A note without its durations, which count from the moment that it is written.

    Attributes:
        due: event-loop time of the next attempt.
        reports: each with the event-loop time of its attempt.
    """

    note: CallbackNote
    due: float
    reports: tuple[tuple[float, AttemptReport], ...]

    def at(self, now: float) -> CallbackNote:
        reports = tuple(replace(one, ago=_ms(now - when)) for when, one in self.reports)
        return replace(self.note, pause=_ms(self.due - now), reports=reports)

    def following(self, earlier: "_Unwritten") -> "_Unwritten":
        return self._replace(
            reports=(*earlier.reports, *self.reports)[-TransactionBounds.KEPT_ATTEMPTS :]
        )


class NoteWriter:
    """Notes of one leader. It writes one entry at a time, so no note overtakes a newer one."""

    def __init__(self, log: Log) -> None:
        self._loop = asyncio.get_running_loop()
        self._log = log
        self._unwritten: dict[_Key, _Unwritten] = {}
        self._prioritized: dict[_Key, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._due = 0.0
        self._writing: asyncio.Task[None] | None = None

    def add(self, note: CallbackNote, *, priority: bool = False) -> None:
        """Queue a note. It replaces an unwritten one of the same request, but keeps its reports."""
        key, now = (note.id, note.participant, note.voting), self._loop.time()
        new = _Unwritten(note, now + note.pause / 1000, tuple((now, one) for one in note.reports))
        old = self._unwritten.get(key)
        self._unwritten[key] = new if old is None else new.following(old)
        if priority:
            self._prioritized[key] = None
        self._arm()

    async def finish(self, number: int, participant: str, *, voting: bool) -> None:
        """Try to write the reports of a request that has succeeded, while its record is kept."""
        key = (number, participant, voting)
        self._prioritized.pop(key, None)
        last = self._unwritten.pop(key, None)
        if last is not None and last.reports:
            with suppress(RaftcoordError):
                await self._submit([last.at(self._loop.time())])

    def close(self) -> None:
        """Stop writing. The next leader repeats the attempts that are not recorded."""
        for pending in (self._timer, self._writing):
            if pending is not None:
                pending.cancel()

    def _arm(self) -> None:
        if self._writing is not None or not self._unwritten:
            return
        when = self._loop.time() + (PRIORITY_DELAY if self._prioritized else NOTE_DELAY)
        if self._timer is None or when < self._due:
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._due = self._loop.call_at(when, self._start), when

    def _start(self) -> None:
        self._timer, self._writing = None, self._loop.create_task(self._write())

    async def _write(self) -> None:
        """Write as many notes as fit into one entry; queue them again if that fails."""
        now, size = self._loop.time(), 0
        taken: dict[_Key, tuple[_Unwritten, CallbackNote]] = {}
        for key in chain(self._prioritized, self._unwritten):
            if key not in taken:
                note = self._unwritten[key].at(now)
                taken[key] = self._unwritten[key], note
                size += len(encode(note))
            if len(taken) == TransactionBounds.CALLBACK_NOTES or size >= ENTRY_BYTES:
                break
        prioritized = dict.fromkeys(key for key in taken if key in self._prioritized)
        for key in taken:
            del self._unwritten[key]
            self._prioritized.pop(key, None)
        try:
            if taken:
                await self._submit(note for _, note in taken.values())
        except RaftcoordError as error:
            for key, (unwritten, _) in taken.items():
                # The history would show a report twice if it has been written after all.
                maybe_written = isinstance(error, OutcomeUnknown)
                old = unwritten._replace(reports=()) if maybe_written else unwritten
                new = self._unwritten.get(key)
                self._unwritten[key] = old if new is None else new.following(old)
            self._prioritized |= prioritized
            await asyncio.sleep(NOTE_DELAY)
        self._writing = None
        self._arm()

    async def _submit(self, notes: Iterable[CallbackNote]) -> None:
        await self._log.submit(NoteCallbacks(tuple(notes)), caller=CLUSTER_CALLER)


def _ms(seconds: float) -> int:
    return max(round(seconds * 1000), 0)
