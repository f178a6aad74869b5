"""Instrumentation that reports a server process's internal events to the observers.

It wraps methods of the server's objects without changing their behaviour. An entry is reported once
the journal has it, and an outcome before its caller receives it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from raftcoord.consensus.raft.pending import Done, Outcome
from raftcoord.consensus.raft.reads import ReadDone

if TYPE_CHECKING:
    from chaos.simulation.observer import Observer
    from chaos.simulation.runtime.loop import VirtualLoop
    from raftcoord.machine.machine import Applied, Machine
    from raftcoord.server.process import Process


def wrap(target: Any, name: str, replacement: Callable[..., Any]) -> None:
    """Replace a method on this instance only."""
    setattr(target, name, replacement)


class Watch:
    """Instrumentation of one process. `life` numbers the member's processes from 1."""

    def __init__(
        self, loop: VirtualLoop, observers: Observer, member: str, life: int, process: Process
    ) -> None:
        self._loop = loop
        self._tell = observers
        self._member = member
        self._life = life
        self._process = process
        self._seen: tuple[int, int, object] = (-1, -1, None)
        self._told: tuple[str, int] = ("", -1)
        self._machine()
        self._node()

    def opened(self) -> None:
        """Report the recovered log and start reporting changes to it."""
        raft = self._process.node.raft
        entries = [(index, term, command) for command, index, term in raft.log[:]]
        self._tell.opened(self._loop.time(), self._member, self._life, entries)
        self._journal()
        self._look()

    def _look(self) -> None:
        """Report a change of role or term."""
        raft = self._process.node.raft
        seen = self._seen
        if raft.term == seen[0] and raft.role == seen[1] and raft.history.current is seen[2]:
            return
        self._seen = (raft.term, raft.role, raft.history.current)
        told = (self._process.node._role(), raft.term)
        if told != self._told:
            self._told = told
            self._tell.role(self._loop.time(), self._member, *told)

    def _machine(self) -> None:
        machine, tell, time, member = (
            self._process.machine,
            self._tell.applied,
            self._loop.time,
            self._member,
        )
        apply, become = machine.apply, machine.become

        def apply_told(index: int, term: int, stamp: int, payload: bytes) -> Applied:
            applied = apply(index, term, stamp, payload)
            tell(time(), member, index, term, stamp, payload, applied, machine)
            return applied

        def become_told(prepared: Machine) -> Iterator[None]:
            former = become(prepared)
            # The machine has taken over another's attributes, but our wrappers remain in place.
            self._tell.restored(time(), member, machine)
            return former

        wrap(machine, "apply", apply_told)
        wrap(machine, "become", become_told)

    def _node(self) -> None:
        node, time, member = self._process.node, self._loop.time, self._member
        propose, read_barrier, on_leader, turn = (
            node.propose,
            node.read_barrier,
            node.on_leader,
            node._turn,
        )

        def propose_told(
            payload: bytes,
            done: Done,
            *,
            priority: bool = False,
            gather: bool = False,
            mark: str = "",
        ) -> None:
            def told(outcome: Outcome) -> None:
                self._tell.told(time(), member, payload, outcome.kind, outcome.index)
                done(outcome)

            propose(payload, told, priority=priority, gather=gather, mark=mark)

        def read_told(done: ReadDone) -> None:
            asked = time()

            def told(index: int | None) -> None:
                self._tell.barrier(time(), member, asked, index)
                done(index)

            read_barrier(told)

        def leader_told() -> None:
            self._look()
            if on_leader is not None:
                on_leader()

        def turn_told() -> None:
            turn()
            self._look()

        wrap(node, "propose", propose_told)
        wrap(node, "read_barrier", read_told)
        wrap(node, "on_leader", leader_told)
        wrap(node, "_turn", turn_told)

    def _journal(self) -> None:
        journal, time, member = self._process.node.raft.log, self._loop.time, self._member
        tell = self._tell
        add, cut, reset = journal.add, journal.deleteEntriesFrom, journal.reset

        def add_told(command: bytes, idx: int, term: int) -> None:
            add(command, idx, term)
            self._look()
            tell.appended(time(), member, idx, term, command)

        def cut_told(entryFrom: int) -> None:
            self._look()
            if entryFrom < len(journal):
                tell.cut(time(), member, journal[entryFrom][1])
            cut(entryFrom)

        def reset_told(index: int, term: int, keep_suffix: bool) -> None:
            self._look()
            reset(index, term, keep_suffix)
            kept = journal[-1][1] > index
            tell.reset(time(), member, index, term, kept)

        wrap(journal, "add", add_told)
        wrap(journal, "deleteEntriesFrom", cut_told)
        wrap(journal, "reset", reset_told)
