"""Comparison of the saga functions that programs execute with the locks of their runs.

- A function starts only while its client holds the run's lock, and never beside another function
  under the same grant. One that has lost its lock may still be running, as the manual warns.
- No step starts under a grant that followed the run's decision, or before the previous step's vote.
- A client that can reach a majority keeps no run locked without executing it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from chaos.simulation.judges.base import CLIENT_HOLDERS, CLIENT_LEFTOVERS, DECISIONS
from chaos.simulation.observer import AppliedEntry, Observer
from chaos.simulation.programs.holdings import Program

if TYPE_CHECKING:
    from raftcoord.client import Message

SAGA = "order"
_PREFIX = f"steps/{SAGA}/"


@dataclass
class _Grant:
    """A grant of a run's lock.

    Attributes:
        follows_decision: whether the run was decided before it.
        idle_since: the time of the grant, or of the end of its last function.
        executor: the program that is in a function under it.
    """

    token: int
    client: str
    follows_decision: bool
    idle_since: float
    executor: Program | None = None


class Executions(Observer):
    """The holder of each run, and the function that it executes."""

    def __init__(self) -> None:
        self._index = 0
        self._grants: dict[int, _Grant] = {}  # by run
        self._decided: set[int] = set()
        self._voters: dict[int, set[str]] = defaultdict(set)
        self._forced_at: dict[tuple[int, str], float] = {}  # by run and client
        self._last_steps: dict[tuple[int, Program], str] = {}
        self._programs: dict[str, Program] = {}  # one of each client
        self._clients: dict[Program, str] = {}

    def add(self, program: Program, client: str) -> None:
        """Check the locks of this program's client from now on."""
        self._programs.setdefault(client, program)
        self._clients[program] = client

    def applied(self, entry: AppliedEntry) -> None:
        if entry.index <= self._index or not self._programs:
            return
        self._index = entry.index
        for kind, key, data in entry.result.events:
            if kind == "transaction.decided":
                self._decided.add(int(key))
            if kind in ("transaction.progress", "transaction.decided"):
                if record := entry.machine.transactions.stored.get(int(key)):
                    self._voters[int(key)].update(it.name for it in record.participants if it.vote)
            elif kind == "lock.granted" and key.startswith(_PREFIX):
                number = int(key.removeprefix(_PREFIX))
                self._grants[number] = _Grant(
                    token=data.reply.token,
                    client=data.reply.owner.partition("/")[0],
                    follows_decision=number in self._decided,
                    idle_since=entry.time,
                )
            elif kind == "lock.released" and key.startswith(_PREFIX):
                grant = self._grants.pop(number := int(key.removeprefix(_PREFIX)))
                if data.reason == "forced":
                    self._forced_at[number, grant.client] = entry.time

    @contextmanager
    def executing(self, program: Program, message: Message, previous: str | None) -> Iterator[None]:
        """Record that a program is in a step, an undo or a hook during the block.

        Args:
            previous: the step before this one; None for the first, an undo or a hook.
        """
        number, name = message.transaction, message.participant
        what = f"{message.decision or 'the step'} of {name} in run {number}"
        program.note(f"starts {what}")
        if previous is not None and previous not in self._voters[number]:
            program.fail(DECISIONS, f"starts {what}, but {previous} has no vote")
        grant = self._grant_for(program, message, what)
        if message.decision is None:
            self._last_steps[number, program] = name
        if grant is None:
            yield
            return
        if message.decision is None and grant.follows_decision:
            program.fail(DECISIONS, f"starts {what}, which was decided before token {grant.token}")
        if grant.executor is not None:
            program.fail(CLIENT_HOLDERS, f"starts {what} beside {grant.executor.name}")
        grant.executor = program
        try:
            yield
        finally:
            grant.executor = None
            grant.idle_since = program.now

    def _grant_for(self, program: Program, message: Message, what: str) -> _Grant | None:
        """Return the grant under which a function starts, or None if it may start without one."""
        number, client = message.transaction, self._clients[program]
        forced_at = self._forced_at.get((number, client))
        if forced_at is not None and program.now <= forced_at + program.ttl:
            return None  # it may not know yet
        grant = self._grants.get(number)
        if grant is not None and grant.client != client:
            grant = None
        # A worker that has lost the lock undoes its own late step, beside the run's next holder.
        is_own_step = self._last_steps.get((number, program)) == message.participant
        if message.decision == "abort" and is_own_step:
            return grant if grant is not None and grant.executor is None else None
        if grant is None:
            program.fail(CLIENT_HOLDERS, f"starts {what}, but its client lacks the lock")
        return grant

    def check(self) -> None:
        """Fail if a client has left a locked run idle although it could reach a majority."""
        for number, grant in self._grants.items():
            program = self._programs[grant.client]
            if grant.executor is None and program.is_overdue(grant.idle_since):
                text = f"run {number} with token {grant.token}, idle since {grant.idle_since:.3f}"
                program.fail(CLIENT_LEFTOVERS, f"belongs to a client that holds {text}")
