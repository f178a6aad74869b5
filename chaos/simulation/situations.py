"""Rare situations that some run must reach, like the code probes of FoundationDB's simulation.

A check passes trivially if its situation never arises, and a change of a workload or a fault can
cause that unnoticed. `simulate` therefore counts the runs that reach each situation, and with
`--reach-all` it fails if one has none.

To add a situation, name it in `Situation` and recognize it in `Situations`.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Any

from chaos.simulation.observer import AppliedEntry, Observer, World
from raftcoord.commands import RunStepped, StepRun
from raftcoord.errors import TransactionDecided
from raftcoord.machine.locks.locks import holder_of

if TYPE_CHECKING:
    from chaos.history import Result
    from chaos.simulation.profiles import Profile
    from raftcoord.machine.machine import Applied, Machine

STALL = 1.0
"""Seconds between an entry's append and its commit from which the cluster has stalled."""
_PING = b"\x89"
"""The first byte of a WebSocket's ping (RFC 6455 §5.2)."""


class Situation(StrEnum):
    """A rare situation, with its name in the output."""

    # The beginning of a cluster.
    FOUNDED = "founding with --auto"
    FOUNDING_INTERRUPTED = "crash during founding"
    JOINED = "rejoin with --auto"
    RESTORED = "restore"
    OTHER_CLUSTER = "node of another cluster"
    # Logs and snapshots.
    TRUNCATED = "truncated log"
    TAIL_LOST = "lost journal tail"
    BEGAN_LATE = "empty log in a running cluster"
    RESTART_FROM_SNAPSHOT = "restart from a snapshot alone"
    SNAPSHOT_KEEPS_ENTRIES = "snapshot that keeps later entries"
    BACKUP = "backup during faults"
    # Requests.
    START_QUEUED = "queued start"
    START_REJECTED = "rejected start"
    DUPLICATE = "duplicate entry"
    COMMAND_ACROSS_SNAPSHOT = "command across a snapshot"
    READ_ACROSS_SNAPSHOT = "read across a snapshot"
    WATCH_TOO_OLD = "watch from a forgotten revision"
    # Waiters.
    WAITER_ACROSS_SNAPSHOT = "waiter across a snapshot"
    GRANT_IN_SNAPSHOT = "waiter's grant in a snapshot"
    WAITER_ACROSS_ELECTION = "waiter across an election"
    WAITER_AT_SHUTDOWN = "waiter at a shutdown"
    GRANT_AFTER_EXPIRY = "grant after an expiry"
    GRANT_DURING_STALL = "grant during a stall"
    # The runs of a saga.
    CLAIM_BY_STEP = "claim by a last step"
    CLAIM_CANCELLED = "cancelled claim"
    STEP_AFTER_DECISION = "step after a decision"
    STEP_WITHOUT_LOCK = "step without the lock"
    # The Python client.
    STANDBY_USED = "request on a standby"
    STALE_STANDBY = "failover to a stale standby"
    WORKER_CONTINUES = "worker's claim by a last step"
    # A backlog and an outage at a full budget.
    WINDOW_FULL = "full window"
    LATE_FIRST_CLAIM = "first claim after the length of the timeout"
    QUEUED_RUN_IN_SNAPSHOT = "queued run in a snapshot"
    REPORT_REJECTED = "rejected report"
    NEW_RUNS_WITHHELD = "waiting claim above 105 % of the budget"
    CLAIM_BEYOND_BUDGET = "claim beyond the budget"
    SESSION_BEYOND_BUDGET = "session beyond the budget"
    ELECTION_BEYOND_BUDGET = "election beyond the budget"
    SNAPSHOT_BEYOND_BUDGET = "snapshot beyond the budget"


OF_PROGRAMS = (Situation.STANDBY_USED, Situation.STALE_STANDBY, Situation.WORKER_CONTINUES)
"""The situations that only `--profile client` must reach. It need not reach the others."""
OF_OUTAGE = (
    Situation.WINDOW_FULL,
    Situation.LATE_FIRST_CLAIM,
    Situation.QUEUED_RUN_IN_SNAPSHOT,
    Situation.REPORT_REJECTED,
    Situation.NEW_RUNS_WITHHELD,
    Situation.CLAIM_BEYOND_BUDGET,
    Situation.SESSION_BEYOND_BUDGET,
    Situation.ELECTION_BEYOND_BUDGET,
    Situation.SNAPSHOT_BEYOND_BUDGET,
)
"""The same for `--profile outage`. `outage.situations` recognizes them."""
_OF_OTHERS = tuple(it for it in Situation if it not in (*OF_PROGRAMS, *OF_OUTAGE))


def expected_in(profile: Profile) -> tuple[Situation, ...]:
    """Return the situations that some run of this kind must reach."""
    if profile.programs:
        return OF_PROGRAMS
    return OF_OUTAGE if profile.outage else _OF_OTHERS


class Situations(Observer):
    """Observer that recognizes the situations of one run.

    Attributes:
        reached: those that have arisen so far.
    """

    def __init__(self) -> None:
        self.reached: set[Situation] = set()
        self._world: World = None
        self._appended_at: dict[tuple[int, int], float] = {}  # by index and term
        self._applied = 0
        self._payloads: set[bytes] = set()
        self._loaded: dict[str, int] = {}  # member → index of the snapshot that it has started from
        self._standbys: dict[Any, Any] = {}  # a node's connection → its client's end

    def _note(self, situation: Situation, is_reached: object = True) -> None:
        if is_reached:
            self.reached.add(situation)

    def began(self, world: World) -> None:
        self._world = world

    def opened(
        self, time: float, member: str, life: int, log: list[tuple[int, int, bytes]]
    ) -> None:
        loaded, last = self._loaded.pop(member, None), log[-1][0]
        if self._world.hosts[member].start_as == "auto":
            self._note(Situation.FOUNDED if last else Situation.JOINED)
        self._note(Situation.RESTART_FROM_SNAPSHOT, life > 1 and loaded == last)

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        is_founding = self._world.hosts[member].start_as == "auto" and not self._applied
        self._note(Situation.FOUNDING_INTERRUPTED, is_founding)

    def tick(self, time: float, world: World) -> None:
        for host in world.members.values():
            if host.process is not None:
                self._note(Situation.OTHER_CLUSTER, host.node.core.net.counters["refused_origin"])
                starts = host.process.app.context.starts
                self._note(Situation.START_QUEUED, starts.waits.up_to()[-1])
                self._note(Situation.START_REJECTED, starts.rejected)
                if host.process.app.context.standbys:
                    found = host.process.http_server.connections
                    self._standbys |= {it: it.standby.peer for it in found if it.standby}
        for connection, end in self._standbys.items():
            self._note(Situation.STANDBY_USED, connection.standby is None)
            is_pinging = end.is_late and any(data.startswith(_PING) for data, _ in end.held)
            self._note(Situation.STALE_STANDBY, is_pinging)

    def role(self, time: float, member: str, role: str, term: int) -> None:
        if role == "leader":
            self._note(Situation.WAITER_ACROSS_ELECTION, any(map(self._waiters, self._world.hosts)))

    def appended(self, time: float, member: str, index: int, term: int, command: bytes) -> None:
        self._appended_at.setdefault((index, term), time)
        node = self._world.hosts[member].node
        if node is not None and node.core.log.abstains:
            self._note(Situation.BEGAN_LATE if node.core.log.began_late else Situation.TAIL_LOST)

    def cut(self, time: float, member: str, index: int) -> None:
        self._note(Situation.TRUNCATED)

    def reset(self, time: float, member: str, index: int, term: int, kept: bool) -> None:
        self._note(Situation.SNAPSHOT_KEEPS_ENTRIES, kept)

    def applied(self, entry: AppliedEntry) -> None:
        index = entry.index
        if index <= self._applied:
            return
        self._note(Situation.RESTORED, not self._applied and index > 1)
        self._applied = index
        if entry.result.envelope is not None and entry.result.envelope.seq:
            self._note(Situation.DUPLICATE, entry.payload in self._payloads)
            self._payloads.add(entry.payload)
        for single in entry.result.each():
            self._note_step(single, entry.machine)
        expired = set()
        for event in entry.result.events:
            if event.kind == "lock.released" and event.data.reason == "expired":
                expired.add(event.key)
            elif event.kind == "lock.released" and event.data.reason == "cancelled":
                self._note(Situation.CLAIM_CANCELLED, "steps/" in event.key)
            elif event.kind == "lock.granted":
                waited = entry.time - self._appended_at.get((index, entry.term), entry.time)
                self._note(Situation.GRANT_DURING_STALL, waited >= STALL)
                self._note(Situation.GRANT_AFTER_EXPIRY, event.key in expired)

    def _note_step(self, applied: Applied, machine: Machine) -> None:
        command, reply = applied.envelope and applied.envelope.command, applied.reply
        if not isinstance(command, StepRun):
            return
        is_granted = any(event.kind == "lock.granted" for event in applied.events)
        of_programs = self._world.profile.programs
        self._note(
            Situation.WORKER_CONTINUES if of_programs else Situation.CLAIM_BY_STEP, is_granted
        )
        self._note(Situation.STEP_AFTER_DECISION, isinstance(reply, TransactionDecided))
        is_gone = machine.sessions.live(command.session) is None
        self._note(Situation.STEP_WITHOUT_LOCK, is_gone and isinstance(reply, RunStepped))

    def restored(self, time: float, member: str, machine: Machine) -> None:
        gateway = self._world.hosts[member].gateway
        if gateway is None or not gateway.is_open:
            self._loaded[member] = machine.applied
            return
        self._note(Situation.COMMAND_ACROSS_SNAPSHOT, len(gateway.submissions))
        self._note(Situation.READ_ACROSS_SNAPSHOT, gateway.reads._in_flight)
        for wait in self._waiters(member):
            self._note(Situation.WAITER_ACROSS_SNAPSHOT)
            self._note(Situation.GRANT_IN_SNAPSHOT, _holds(machine, wait))

    def completed(self, time: float, line: Result) -> None:
        is_stopping = line.slug == "not-ready" and "wait" in line.answer.get("detail", "")
        self._note(Situation.WAITER_AT_SHUTDOWN, is_stopping)
        self._note(Situation.WATCH_TOO_OLD, line.slug == "revision-forgotten")

    def fault(self, time: float, name: str, detail: str) -> None:
        self._note(Situation.BACKUP, name == "back_up")

    def _waiters(self, member: str) -> list[Any]:
        """Return the acquires that wait in a lock's queue for a client of this member."""
        gateway = self._world.hosts[member].gateway
        if gateway is None or not gateway.is_open:
            return []
        return [wait for wait in gateway.acquires._waits.values() if wait.queued]


def _holds(machine: Machine, wait: Any) -> bool:
    """Return whether a waiter for one lock holds it in this state."""
    command = wait.command
    holder = holder_of(command.session, wait.caller.identity, command.owner)
    return machine.locks.held_by(getattr(command, "name", ""), holder) is not None
