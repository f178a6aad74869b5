"""The handing of runs to workers, as the workers observe it.

- No claim waits at a node while a run of its saga is due and unlocked in that node's own state.
  This also holds at a node that is cut off, unless it has sent a claim for that run.
  Above 105 % of the budget, and for a second after that, it may withhold the new runs.
- A response hands out only the caller's own grant, with a state of the run that is no older than
  that grant. So no worker learns of a step that a decision had already made needless.
  It hands out a run with a gate only to a worker that names it.
- In the profile `outage`, no result is dropped: the nodes withhold new runs in time.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any

import msgspec

from chaos.history import Invoke, Result
from chaos.simulation.judges.base import BUDGET, DECISIONS, LIVENESS, ONE_HOLDER, SAGAS, Judge
from chaos.simulation.judges.models.due_runs import DueRunModel, Waiting
from chaos.simulation.judges.models.model import Entry
from chaos.simulation.judges.models.outages import is_withholding
from chaos.simulation.judges.models.sagas import SagaModel
from chaos.simulation.judges.safety.cluster_time import RATE_ERROR
from chaos.simulation.judges.service.sagas import SLOWEST_CLOCK
from chaos.simulation.observer import AppliedEntry
from chaos.simulation.violation import Violation
from chaos.workloads.runs import GATE
from raftcoord.commands import ClaimRun, Part, StepRun, decode
from raftcoord.machine.machine import Machine
from raftcoord.server.runs.queue import RunQueue

FULL_RECHECK = 1.0
"""Seconds within which a node notices that a full cluster has room again."""
_part = msgspec.msgpack.Decoder(Part).decode


@dataclass
class _Seen:
    """A run in one state, as the ticks have found it at one queue.

    Attributes:
        since: the first of those ticks. Its delay counts from there, because a node measures it on
            its own clock, from when it applies the change or fills the queue.
        may_be_deferred: the node may learn of a failure only when it takes the run from the queue.
        was_overdue: at the previous tick. One tick alone may fall between the wake-up of a claim
            and its command.
    """

    state: Waiting
    since: float
    may_be_deferred: bool
    was_overdue: bool = False


class WaitingClaims(Judge):
    """Check that no due run is left while a worker waits."""

    def __init__(self, model: DueRunModel) -> None:
        self._model = model
        self._seen: dict[str, dict[tuple[RunQueue, int], _Seen]] = {}  # by member
        self._full_until: dict[str, float] = {}  # by member; infinite while it is full

    def applied(self, entry: AppliedEntry) -> None:
        self._note_use(entry.time, entry.member, entry.machine)

    def _note_use(self, time: float, member: str, machine: Machine) -> None:
        if is_withholding(machine):
            self._full_until[member] = math.inf
        elif self._full_until.get(member) == math.inf:
            self._full_until[member] = time

    def restored(self, time: float, member: str, machine: Machine) -> None:
        self._seen.pop(member, None)  # the node fills its queues again
        self._note_use(time, member, machine)

    def tick(self, time: float, world: Any) -> None:
        for name, member in world.members.items() if self._model.by_prefix else ():
            before = self._seen.pop(name, {})
            seen = self._seen.setdefault(name, {})
            if member.gateway is None or not member.gateway.is_open:
                continue
            for queue in member.gateway.due_runs._all():
                for number in self._model.by_prefix.get(queue.prefix, ()):
                    state = self._model.at(number, member.machine.revision)
                    if state is None:
                        continue
                    run = before.get((queue, number))
                    if run is None or run.state is not state:
                        run = _Seen(state, time, state.has_silent_failure)
                    seen[queue, number] = run
                    self._check(time, member, queue, number, run)

    def _check(self, time: float, member: Any, queue: RunQueue, number: int, run: _Seen) -> None:
        rate = 1 - RATE_ERROR if self.world.clocks_honest else SLOWEST_CLOCK
        delay = run.state.delay_for(queue.steps)
        full_until = self._full_until.get(member.name, -math.inf)
        is_withheld = run.state.is_new and time < full_until + FULL_RECHECK / rate
        is_overdue = (
            queue.has_waiters
            and not is_withheld
            and time >= run.since + delay / rate
            and not self.world.loop.is_paused(member.name)
            and not _may_be_claiming(member.gateway, number)
        )
        if is_overdue and run.may_be_deferred:
            run.since = time
            run.may_be_deferred = is_overdue = False
        if is_overdue and run.was_overdue:
            text = f"a claim waits at {member.name}, but run {number} of {queue.prefix} is unlocked"
            raise Violation(LIVENESS, f"{text} since {run.since:.3f} and was due after {delay:g} s")
        run.was_overdue = is_overdue


def _may_be_claiming(gateway: Any, number: int) -> bool:
    """Return whether a node may have chosen a run for a request that has no outcome yet."""
    if gateway.machine.access.begun and gateway.reads._in_flight:
        return True  # it confirms by a read that a claim has lost its permission
    commands = (
        decode(it.encoded).command
        if isinstance(it.encoded, bytes)
        else _part(it.encoded.data).command
        for it in gateway.submissions._open.values()
    )
    return any(
        (isinstance(command, ClaimRun) and command.id == number)
        or (isinstance(command, StepRun) and command.next == number)
        for command in commands
    )


class ClaimedRuns(Judge):
    """Check of the runs in the responses to claims and steps."""

    def __init__(self, sagas: SagaModel) -> None:
        self._sagas = sagas
        self._pending: dict[str, Invoke] = {}
        self._grants: dict[int, tuple[int, tuple[str, int | None, str]]] = {}
        """Token → its revision, and its lock, session and owner."""

    def read(self, entry: Entry) -> None:
        """Record each grant, and check that the budget has dropped no result."""
        for number, saga in self._sagas.changed.items() if self.world.profile.outage else ():
            if saga.over_budget:
                raise Violation(BUDGET, f"run {number} loses a result to the full budget")
        for kind, name, data in entry.events:
            if kind == "lock.granted":
                grant = data.reply
                self._grants[grant.token] = entry.revision, (name, grant.session, grant.owner)

    def invoked(self, time: float, line: Invoke) -> None:
        if line.kind in ("run.claim", "run.step"):
            self._pending[line.id] = line

    def completed(self, time: float, line: Result) -> None:
        request = self._pending.pop(line.id, None)
        if request is None or line.outcome != "ok":
            return
        if (run := line.answer.get("run") or line.answer.get("next")) is None:
            return
        view, arguments = run["transaction"], request.arguments
        text = f"{line.id} gets run {view['id']} with token {run['token']}"
        revision, grant = self._grants.get(run["token"], (0, None))
        if grant != (
            f"{arguments['prefix']}{view['id']}",
            arguments["session"],
            arguments["owner"],
        ):
            raise Violation(ONE_HOLDER, f"{text}, but that is the token of {grant}")
        if GATE in view["participants"] and GATE not in (arguments.get("steps") or ()):
            raise Violation(SAGAS, f"{text}, but does not know its gate")
        saga = self._sagas.at(view["id"], revision)
        assert saga is not None
        if saga.decision not in (None, view["decision"]):
            text += f" and the decision {view['decision']}"
            raise Violation(DECISIONS, f"{text}, but {saga.decision} preceded that grant")
        if view["decision"] is None and view["step"] in saga.votes:
            raise Violation(DECISIONS, f"{text} for {view['step']}, which had voted before")
