"""Execution of one entry: first the expired deadlines, then the commands.

Each expiry and each command runs under its own savepoint. A handler must raise its `RaftcoordError`
before it changes anything. Any other exception is a bug: every node rolls back to the savepoint and
raises an alarm. A failed expiry is then skipped, and a failed command gets `internal-error`.
"""

import traceback
from collections.abc import Callable
from typing import Any

from raftcoord.commands import Batch, BatchDone, Envelope, Reply
from raftcoord.commands.refusals import refuse
from raftcoord.errors import InternalError, RaftcoordError
from raftcoord.machine.access.access import Access
from raftcoord.machine.events import AlarmRaised
from raftcoord.machine.fast_path import Plain
from raftcoord.machine.handlers import Handler
from raftcoord.machine.locks.elections import Elections
from raftcoord.machine.requests.dedup import CHANGING, RequestDedup
from raftcoord.machine.requests.idempotency import IdempotencyKeys
from raftcoord.machine.store.alarms import Alarm, Alarms
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import Mark, Store

EXPIRIES_PER_ENTRY = 256
CHANGES_PER_ENTRY = 4_096
"""Expiries beyond these two limits are deferred to the next entry."""


class LateRefusalError(Exception):
    """Bug: a handler rejected its command after changing the state."""


class Execution:
    """Executor of entries on the tables of a `Machine`.

    Args:
        handlers: command type → handler.
        due: kind of deadline → function to call when it expires.
    """

    def __init__(
        self,
        ledger: Store,
        deadlines: Deadlines,
        alarms: Alarms,
        access: Access,
        answers: RequestDedup,
        keys: IdempotencyKeys,
        elections: Elections,
        plain: Plain,
        handlers: dict[type, Handler],
        due: dict[str, Callable[[Any], None]],
    ) -> None:
        self._ledger = ledger
        self._deadlines = deadlines
        self._alarms = alarms
        self._access = access
        self._answers = answers
        self._keys = keys
        self._elections = elections
        self._plain = plain
        self._handlers = handlers
        self._due = due

    def run_due(self, index: int) -> bool:
        """Run expired deadlines, within the per-entry limits. Return whether none is left."""
        ledger = self._ledger
        for _ in range(EXPIRIES_PER_ENTRY):
            entry = self._deadlines.first()
            if entry is None or entry[0] > ledger.clock:
                return True
            if ledger.changed() >= CHANGES_PER_ENTRY:
                break
            (kind, which), events = entry[2], len(ledger.events)
            mark = ledger.mark()
            try:
                self._due[kind](which)
                self._elections.follow(events)
                if self._deadlines.is_armed(entry):
                    raise RuntimeError("the handler left its deadline armed")
                ledger.add_to_digest()
            except MemoryError:
                raise
            except Exception as error:  # noqa: BLE001 - a bug must not block the other expiries
                self._undo(mark, index, f"{kind} {which}", error)
                self._deadlines.disarm(entry[2])
        return False

    def answer(self, index: int, envelope: Envelope) -> Reply | RaftcoordError:
        """Execute an entry with a single command."""
        keyed = envelope.seq != 0
        if keyed:
            known = self._unit(index, self._answers.begin, envelope)
            if known is not None:
                return known
        reply = self._unit(index, self._execute, envelope)
        assert reply is not None
        if keyed and isinstance(reply, InternalError):
            self._unit(index, lambda it: self._answers.remember(it, reply), envelope)
        return reply

    def answer_batch(
        self, index: int, envelope: Envelope, first: int
    ) -> tuple[Reply | RaftcoordError, tuple[int, ...]]:
        """Execute the commands of a batch.

        Args:
            first: revision of the first command.

        Returns:
            `BatchDone` or an error for the whole batch, and the cumulative event count after each
                command. The counts are empty if the batch is a duplicate or was not executed.
        """
        assert isinstance(envelope.command, Batch)
        known = self._unit(index, self._answers.begin, envelope)
        if known is not None:
            return self._answers.present(envelope, known), ()
        ledger, mark = self._ledger, self._ledger.mark()
        low = self._answers.low(envelope.gateway)
        replies: list[Any] = []
        ends: list[int] = []
        parts = envelope.command.parts
        while (at := len(replies)) < len(parts):
            if ledger.clock < ledger.time and not parts[at].command.priority:
                ledger.clock = ledger.time  # the priority commands, which come first, are done
            # The fast path expires nothing between its commands, so no expiry may be pending.
            if self.run_due(index) and (fast := self._plain.apply(envelope, low, parts[at:])):
                replies += fast.replies
                ends += fast.ends
                continue
            part = parts[at]
            single = envelope.single(part)
            reply = self._answers.before(single, low)
            if reply is None:
                reply = self._unit(index, self._execute_part, single)
            replies.append(reply)
            ends.append(len(ledger.events))
        done = BatchDone(first, tuple(replies))
        try:
            self._answers.remember(envelope, done)
            ledger.add_to_digest()
        except MemoryError:
            raise
        except Exception as error:  # noqa: BLE001 - no effect without a stored reply
            self._undo(mark, index, "batch", error)
            self._deadlines.rebuild_soon()
            return refuse(InternalError, index=index), ()
        return done, tuple(ends)

    def _unit(
        self,
        index: int,
        action: Callable[[Envelope], Reply | RaftcoordError | None],
        envelope: Envelope,
    ) -> Reply | RaftcoordError | None:
        """Run the action, and roll it back if it hits a bug."""
        mark = self._ledger.mark()
        try:
            reply = action(envelope)
            self._ledger.add_to_digest()
        except MemoryError:
            raise
        except Exception as error:  # noqa: BLE001 - a bug must not stop the log
            self._undo(mark, index, str(envelope.command.__struct_config__.tag), error)
            return refuse(InternalError, index=index)
        return reply

    def _execute(self, envelope: Envelope) -> Reply | RaftcoordError:
        reply = self._carry_out(envelope)
        if envelope.seq:
            self._answers.remember(envelope, reply)
        return reply

    def _execute_part(self, envelope: Envelope) -> Reply | RaftcoordError:
        reply = self._carry_out(envelope)
        if isinstance(reply, CHANGING):
            self._answers.remember(envelope, reply)
        return reply

    def _carry_out(self, envelope: Envelope) -> Reply | RaftcoordError:
        command, ledger = envelope.command, self._ledger
        changes, events = ledger.changed(), len(ledger.events)
        try:
            self._access.check(command, envelope.identity, envelope.credential)
            handler = self._handlers[type(command)]
            if envelope.key is None:
                reply = handler(command, envelope)
            else:
                reply = self._keys.once(envelope, handler)
            self._elections.follow(events)
        except RaftcoordError as error:
            if ledger.changed() > changes:
                raise LateRefusalError(error.slug) from error
            return self._access.told(error, envelope.identity).with_traceback(None)
        return reply

    def _undo(self, mark: Mark, index: int, what: str, error: Exception) -> None:
        """Roll back to the savepoint and raise an alarm."""
        trace = "".join(traceback.format_exception(error))
        self._ledger.undo(mark)
        name = type(error).__name__
        self._alarms.raise_alarm(Alarm(index, what, name))
        self._ledger.emit("alarm", what, AlarmRaised(index, name, trace))
