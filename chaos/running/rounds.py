"""Runs the rounds of the nemesis: start a fault, stop it, wait for recovery."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from chaos import history
from chaos.history import Fault as Note
from chaos.nemesis.fault import Fault, FaultContext, NotReached
from chaos.nemesis.schedule import Step
from chaos.running.clients import Clients


@dataclass
class ActiveFault:
    """A started fault. `due` is its scheduled end in monotonic seconds."""

    number: int
    step: Step
    fault: Fault
    begun: int
    due: float
    ended: int | None = None
    stopping: bool = False

    def event(self, at: int, what: str, seconds: float | None = None, detail: str = "") -> Note:
        """Return an event of this fault for the history."""
        fault = self.fault
        return Note(at, what, self.number, fault.nodes, fault.role or fault.name, seconds, detail)


class Rounds:
    """Executor of schedule steps.

    Args:
        kinds: fault classes by name.
        note: writes an event to the history.
        log: prints a progress line.
    """

    def __init__(
        self,
        context: FaultContext,
        clients: Clients,
        kinds: Mapping[str, type[Fault]],
        note: Callable[[Note], None],
        log: Callable[[str], None],
    ) -> None:
        self._context = context
        self._clients = clients
        self._kinds = kinds
        self._note = note
        self._log = log
        self._active: list[ActiveFault] = []
        self.last = ""
        context.hooks.append(self._stop_due_faults)

    def execute(self, number: int, steps: list[Step]) -> bool:
        """Run a step and any step overlapping it; return whether the cluster recovered.

        Args:
            number: round number of the first step.

        Raises ClusterError or OSError, after which the caller must call `abort`.
        """
        try:
            for offset, step in enumerate(steps):
                self._begin(number + offset, step)
            while any(active.ended is None for active in self._active):
                self._context.sleep(0.005)
            self._recover()
        except NotReached as problem:
            self.note_no_recovery(self._active[-1].number if self._active else number, problem)
            self.abort()
            return False
        self._active.clear()
        return True

    def note_no_recovery(self, number: int, problem: NotReached) -> None:
        """Record the violation that ends the run in this round."""
        self._note(Note(time.monotonic_ns(), "no-recovery", number, detail=str(problem)))
        self._log(f"round {number}: no recovery: {problem}")

    def abort(self) -> None:
        """Abort all active faults. If interrupted, the next call continues with the rest."""
        while self._active:
            active = self._active[-1]
            if active.ended is None:
                active.fault.abort()
            self._active.pop()

    def _begin(self, number: int, step: Step) -> None:
        self._context.sleep(step.before)
        fault = self._kinds[step.fault](self._context, step.pick)
        self._clients.forget_writes()
        begun = time.monotonic_ns()
        active = ActiveFault(number, step, fault, begun, float("inf"))
        self._active.append(active)
        self.last = step.fault
        fault.start()
        active.begun = fault.at or begun
        self._note(active.event(active.begun, fault.events[0], detail=fault.detail))
        active.due = time.monotonic() + step.lasts

    def _stop_due_faults(self) -> None:
        for active in self._active:
            if not active.stopping and time.monotonic() >= active.due:
                active.stopping = True
                active.fault.stop()
                active.ended = time.monotonic_ns()
                self._note(active.event(active.ended, active.fault.events[1]))

    def _recover(self) -> None:
        ended = max(active.ended or 0 for active in self._active)
        self._context.wait(
            lambda: self._clients.write_accepted(ended) is not None, "no write was accepted"
        )
        self._context.wait(self._context.members.ready, "not all nodes were ready")
        now = time.monotonic_ns()
        for active in self._active:
            seconds = self._clients.write_accepted(active.begun)
            self._note(active.event(now, "recovered", seconds))
            self._log(self._line(active, seconds, now))

    def _line(self, active: ActiveFault, seconds: float | None, now: int) -> str:
        counts = self._clients.counts
        fault, step = active.fault, active.step
        label = " ".join([fault.name, *fault.nodes, *([fault.detail] if fault.detail else [])])
        lasted = ((active.ended or now) - active.begun) / 1e9
        back = (now - (active.ended or now)) / 1e9
        numbers = ", ".join(f"{name} {counts[name]}" for name in history.OUTCOMES)
        mark = " +" if step.overlaps else "  "
        return (
            f"round {active.number:>3}{mark}{label:<30} for {lasted:5.2f} s"
            f"  next write after {seconds or 0:6.3f} s  recovered {back:5.2f} s after its end"
            f"  ops {sum(counts.values())} ({numbers})"
        )
