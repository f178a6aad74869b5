"""Instrumentation that reports a server process's internal events to the observers.

It wraps methods of the server's objects without changing their results. An entry is reported once
the journal has it, and an outcome before its caller receives it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import cycle
from typing import TYPE_CHECKING, Any

from chaos.simulation.observer import AppliedEntry, Observer
from raftcoord.consensus.raft.pending import Done, Outcome
from raftcoord.consensus.raft.reads import ReadDone

if TYPE_CHECKING:
    from chaos.simulation.runtime.loop import VirtualLoop
    from raftcoord.machine.machine import Applied, Machine
    from raftcoord.server.process import Process

STEPS_PER_SLICE = 5


def wrap(target: Any, name: str, replacement: Callable[..., Any]) -> None:
    """Replace a method on this instance only."""
    setattr(target, name, replacement)


class Probe:
    """Instrumentation of one process. `life` numbers the member's processes from 1."""

    def __init__(
        self, loop: VirtualLoop, observers: Observer, member: str, life: int, process: Process
    ) -> None:
        self._loop = loop
        self._observers = observers
        self._member = member
        self._life = life
        self._process = process
        self._seen: tuple[int, int, object] = (-1, -1, None)
        self._reported: tuple[str, int] = ("", -1)
        self._wrap_machine()
        self._wrap_node()

    def opened(self) -> None:
        """Report the recovered log and start reporting changes to it."""
        core = self._process.node.core
        entries = [(index, term, command) for command, index, term in core.log[:]]
        self._observers.opened(self._loop.time(), self._member, self._life, entries)
        self._wrap_journal()
        self._report_role()

    def _report_role(self) -> None:
        """Report a change of role or term."""
        core = self._process.node.core
        seen = self._seen
        if core.term == seen[0] and core.role == seen[1] and core.history.current is seen[2]:
            return
        self._seen = (core.term, core.role, core.history.current)
        current = (self._process.node.role, core.term)
        if current != self._reported:
            self._reported = current
            self._observers.role(self._loop.time(), self._member, *current)

    def _wrap_machine(self) -> None:
        machine, report, time, member = (
            self._process.machine,
            self._observers.applied,
            self._loop.time,
            self._member,
        )
        apply, become = machine.apply_slice, machine.become
        # Virtual time stands still within a turn, so pause by count.
        pauses = cycle([False] * (STEPS_PER_SLICE - 1) + [True])

        def probed_apply(
            index: int, term: int, stamp: int, payload: bytes, is_over: object
        ) -> Applied | None:
            applied = apply(index, term, stamp, payload, lambda: next(pauses))
            if applied is not None:
                report(AppliedEntry(time(), member, index, term, stamp, payload, applied, machine))
            return applied

        def probed_become(prepared: Machine) -> Iterator[None]:
            former = become(prepared)
            # The machine has taken over another's attributes, but our wrappers remain in place.
            self._observers.restored(time(), member, machine)
            return former

        wrap(machine, "apply_slice", probed_apply)
        wrap(machine, "become", probed_become)

    def _wrap_node(self) -> None:
        node, time, member = self._process.node, self._loop.time, self._member
        propose, read_barrier, on_leader, turn = (
            node.propose,
            node.read_barrier,
            node.on_leader,
            node._turn,
        )

        def probed_propose(
            payload: bytes,
            done: Done,
            *,
            priority: bool = False,
            mark: str = "",
        ) -> None:
            def on_done(outcome: Outcome) -> None:
                self._observers.resolved(time(), member, payload, outcome.kind, outcome.index)
                done(outcome)

            propose(payload, on_done, priority=priority, mark=mark)

        def probed_read(done: ReadDone) -> None:
            asked = time()

            def on_done(index: int | None) -> None:
                self._observers.barrier(time(), member, asked, index)
                done(index)

            read_barrier(on_done)

        def probed_leader() -> None:
            self._report_role()
            on_leader()

        def probed_turn() -> None:
            turn()
            self._report_role()

        wrap(node, "propose", probed_propose)
        wrap(node, "read_barrier", probed_read)
        wrap(node, "on_leader", probed_leader)
        wrap(node, "_turn", probed_turn)

    def _wrap_journal(self) -> None:
        journal, time, member = self._process.node.core.log, self._loop.time, self._member
        report = self._observers
        add, cut, reset = journal.add, journal.deleteEntriesFrom, journal.reset

        def probed_add(command: bytes, idx: int, term: int) -> None:
            add(command, idx, term)
            self._report_role()
            report.appended(time(), member, idx, term, command)

        def probed_cut(entryFrom: int) -> None:
            self._report_role()
            if entryFrom < len(journal):
                report.cut(time(), member, journal[entryFrom][1])
            cut(entryFrom)

        def probed_reset(index: int, term: int, keep_suffix: bool) -> None:
            self._report_role()
            reset(index, term, keep_suffix)
            kept = journal[-1][1] > index
            report.reset(time(), member, index, term, kept)

        wrap(journal, "add", probed_add)
        wrap(journal, "deleteEntriesFrom", probed_cut)
        wrap(journal, "reset", probed_reset)
