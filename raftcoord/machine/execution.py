"""Execution of one entry: first the expired deadlines, then the commands.

Each expiry and each command runs under its own savepoint. A handler must raise its `RaftcoordError`
before it changes anything. Any other exception is a bug: every node rolls back to the savepoint and
raises an alarm. A failed expiry is then skipped, and a failed command gets `internal-error`.
A command that exceeds the memory budget is rolled back too, and rejected.

An entry is executed in steps: after each expiry and command, and within the long ones. The node may
pause it after any step (`slices`), so no iterator over a table or index may live across a step.
"""

import traceback
from collections.abc import Callable, Iterable
from types import GeneratorType
from typing import Any

from raftcoord.commands import BUDGETED, OUTAGES, BatchDone, ClaimRun, Envelope, Replayed, Reply
from raftcoord.commands.refusals import refuse
from raftcoord.errors import InternalError, LimitReached, RaftcoordError
from raftcoord.machine.access.access import Access
from raftcoord.machine.budget import MEMORY, Budget
from raftcoord.machine.events import AlarmRaised
from raftcoord.machine.locks.elections import Elections
from raftcoord.machine.requests.dedup import CHANGING, RequestDedup
from raftcoord.machine.requests.idempotency import IdempotencyKeys
from raftcoord.machine.resource import Handler
from raftcoord.machine.store.alarms import Alarm, Alarms
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import AHEAD, Savepoint, Store
from raftcoord.shared.incremental import Incremental, as_incremental

EXPIRIES_PER_ENTRY = 256
CHANGES_PER_ENTRY = 4_096
"""Expiries beyond these two limits are deferred to the next entry."""

_Outcome = Reply | RaftcoordError | None
_Result = tuple[Reply | RaftcoordError, tuple[int, ...]]


class LateRefusalError(Exception):
    """Bug: a handler rejected its command after changing the state."""


class Executor:
    """Executor of entries on the tables of a `Machine`.

    Args:
        handlers: command type → handler.
    """

    def __init__(
        self,
        store: Store,
        deadlines: Deadlines,
        alarms: Alarms,
        access: Access,
        budget: Budget,
        dedup: RequestDedup,
        keys: IdempotencyKeys,
        elections: Elections,
        handlers: dict[type, Handler],
    ) -> None:
        self._store = store
        self._deadlines = deadlines
        self._alarms = alarms
        self._access = access
        self._budget = budget
        self._dedup = dedup
        self._keys = keys
        self._elections = elections
        self._handlers = handlers

    def run_due(self, index: int) -> Incremental[None]:
        """Run expired deadlines, within the per-entry limits."""
        store = self._store
        for _ in range(EXPIRIES_PER_ENTRY):
            entry = self._deadlines.first()
            if entry is None or entry[0] > store.clock:
                return
            if store.work() >= CHANGES_PER_ENTRY:
                return
            kind, which = entry[2]
            savepoint = store.savepoint()
            try:
                yield from as_incremental(self._deadlines.timers[kind].expire(which))
                if store.has_internal_events:
                    self._elections.follow(savepoint)
                if self._deadlines.is_armed(entry):
                    raise RuntimeError("the handler left its deadline armed")
            except Exception as error:  # noqa: BLE001 - a bug must not block the other expiries
                self._roll_back(savepoint, index, f"{kind} {which}", error)
                self._deadlines.disarm(entry[2])
            yield

    def execute_single(self, index: int, envelope: Envelope, first: int) -> Incremental[_Result]:
        """Execute an entry with a single command. Like `execute_batch`, but without counts."""
        if envelope.seq:
            known = self._run_guarded(index, self._dedup.begin, envelope)
            if known is not None:
                return known, ()
        reply: Reply | RaftcoordError
        (reply,), _ = yield from self._run_commands(index, (envelope,), None)
        if envelope.seq and isinstance(reply, InternalError):
            self._run_guarded(index, lambda it: self._dedup.remember(it, reply), envelope)
        return reply, ()

    def execute_batch(self, index: int, envelope: Envelope, first: int) -> Incremental[_Result]:
        """Execute the commands of a batch.

        Args:
            first: revision of the first command.

        Returns:
            `BatchDone` or an error for the whole batch, and the cumulative event count after each
                command. The counts are empty if the batch is a duplicate or was not executed.
        """
        known = self._run_guarded(index, self._dedup.begin, envelope)
        if known is not None:
            return self._dedup.replay_batch(envelope, known), ()
        savepoint = self._store.savepoint()
        low = self._dedup.low(envelope.gateway)
        replies, ends = yield from self._run_commands(index, envelope.split(), low)
        done = BatchDone(first, tuple(replies))
        try:
            self._dedup.remember(envelope, done)
        except Exception as error:  # noqa: BLE001 - no effect without a stored reply
            self._deadlines.rebuild_soon()
            return self._fail(savepoint, index, envelope, error), ()
        if len(ends) > 1:
            counters = self._store.counters
            self._store.set(counters, AHEAD, counters.get(AHEAD, 0) + len(ends) - 1)
        return done, tuple(ends)

    def _run_commands(
        self, index: int, commands: Iterable[Envelope], low: int | None
    ) -> Incremental[tuple[list[Any], list[int]]]:
        """Execute commands. Return their replies, and the cumulative event count after each.

        One loop serves all commands of an entry, so that a short command needs no generator.

        Args:
            low: for a batch, its gateway's `RequestDedup.low`; None for a single command.
        """
        store, dedup, access = self._store, self._dedup, self._access
        replies: list[Reply | RaftcoordError] = []
        ends: list[int] = []
        for envelope in commands:
            command = envelope.command
            reply: Any = None
            if low is not None:
                if replies:
                    yield
                if store.clock < store.time and not command.priority:
                    store.clock = store.time  # the priority commands, which come first, are done
                if self._deadlines.not_before <= store.clock:
                    yield from self.run_due(index)
                reply = dedup.check_part(envelope, low)
            if reply is None:
                savepoint = store.savepoint()
                store.grown = {}
                store.payers = {}
                try:
                    try:
                        access.check(command, envelope.identity, envelope.credential)
                        handler = self._handlers[type(command)]
                        reply = (
                            handler(command, envelope)
                            if envelope.key is None
                            else self._keys.once(envelope, handler, savepoint)
                        )
                        if type(reply) is GeneratorType:
                            reply = yield from reply
                        if store.has_internal_events:
                            self._elections.follow(savepoint)
                        if store.grown:
                            self._check_budget(envelope, reply, savepoint)
                    except RaftcoordError as error:
                        reply = self._rejection(error, envelope, savepoint)
                    # A batch stores its replies together, so only those that change need a row.
                    if envelope.seq if low is None else type(reply) in CHANGING:
                        dedup.remember(envelope, reply)
                except Exception as error:  # noqa: BLE001 - a bug must not stop the log
                    reply = self._fail(savepoint, index, envelope, error)
            replies.append(reply)
            ends.append(len(store.events))
        return replies, ends

    def _check_budget(self, envelope: Envelope, reply: Reply, savepoint: Savepoint) -> None:
        """Roll back a command that has added more than the budget allows, and raise its error."""
        command = envelope.command
        is_exempt = command.priority or command.essential or type(reply) is Replayed
        if is_exempt or self._budget.is_far_from_limits() or self._store.level < BUDGETED:
            return
        try:
            self._budget.check(envelope.identity)
        except LimitReached as error:
            # A claim continues begun work. Only an operator's own limit on locks applies to it.
            is_claim = type(command) is ClaimRun and self._store.level >= OUTAGES
            if is_claim and error.fields["name"] == MEMORY:
                return
            self._store.rollback(savepoint)
            raise

    def _rejection(
        self, error: RaftcoordError, envelope: Envelope, savepoint: Savepoint
    ) -> RaftcoordError:
        """Return the reply to a command that began at the savepoint and was rejected."""
        changes, *_ = savepoint
        if self._store.change_count() > changes:
            raise LateRefusalError(error.slug) from error
        if type(error) is LimitReached:
            self._budget.on_rejection()
        return self._access.redact(error, envelope.identity).with_traceback(None)

    def _run_guarded(
        self, index: int, action: Callable[[Envelope], _Outcome], envelope: Envelope
    ) -> _Outcome:
        """Run the action, and roll it back if it hits a bug."""
        savepoint = self._store.savepoint()
        try:
            return action(envelope)
        except Exception as error:  # noqa: BLE001 - a bug must not stop the log
            return self._fail(savepoint, index, envelope, error)

    def _fail(
        self, savepoint: Savepoint, index: int, envelope: Envelope, error: Exception
    ) -> InternalError:
        """Roll back a command that has hit a bug, and return its reply."""
        self._roll_back(savepoint, index, str(envelope.command.__struct_config__.tag), error)
        return refuse(InternalError, index=index)

    def _roll_back(self, savepoint: Savepoint, index: int, what: str, error: Exception) -> None:
        """Roll back to the savepoint and raise an alarm. A MemoryError is raised again."""
        if isinstance(error, MemoryError):
            raise error
        trace = "".join(traceback.format_exception(error))
        self._store.rollback(savepoint)
        name = type(error).__name__
        self._alarms.raise_alarm(Alarm(index, what, name))
        self._store.emit("alarm", what, AlarmRaised(index, name, trace))
