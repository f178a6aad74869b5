"""The processes that execute sagas and pollers, derived from sessions, locks and ring members.

A process has several sessions. An idle one holds nothing, so `raftcoord worker` opens a further
session, whose `meta["worker"]` is an `Announcement`. That names the process's clients, and the name
of each lock's owner and of each ring member starts with its client's. Host and pid would not do: a
restarted container has those of its predecessor, whose sessions may still exist.

A process without an announcement is found only by what it holds, and told apart by host and pid.
Any client can write any meta, so a malformed one counts as absent.
"""

from collections.abc import Callable, Container
from dataclasses import dataclass, field
from heapq import nlargest
from operator import itemgetter
from typing import Any, Final

import msgspec

from raftcoord.commands import Need, name_of_key, transaction_need
from raftcoord.machine.sessions import Session
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.operations.health.backlog import poller_status
from raftcoord.server.operations.health.relays import failing_relays
from raftcoord.server.operations.telemetry.pollers import plausible_count
from raftcoord.server.runs.names import FORGETTING
from raftcoord.server.schemas import workers as schemas
from raftcoord.shared.incremental import Incremental
from raftcoord.shared.saga_keys import MARKER

SESSIONS_PER_STEP: Final = 200
LISTED_RUNS: Final = 20
LISTED_NAMES: Final = 100
"""Sagas, and pollers, that the view of one worker names."""
SILENT_AFTER: Final = 0.5
"""Fraction of a session's TTL. A client renews it after a third at the latest."""


class Announcement(msgspec.Struct, frozen=True):
    """What `raftcoord worker` says about itself; see `raftcoord.cli.worker.announcement`."""

    version: str
    concurrency: int
    clients: list[str]
    sagas: list[str]
    pollers: list[str]
    omitted: int = 0


@dataclass(slots=True)
class Process:
    """One worker, as far as a scan has found it.

    Attributes:
        first: the session that gives it its id, host and pid.
        last_seen: seconds since the latest renewal of its sessions.
        is_partial: the caller may not read all the runs and pollers that it can have.
    """

    first: Session
    announcement: Announcement | None = None
    last_seen: float = float("inf")
    is_silent: bool = True
    is_partial: bool = True
    sagas: set[str] = field(default_factory=set)
    pollers: dict[str, schemas.WorkerPoller] = field(default_factory=dict)
    runs: list[schemas.WorkerRun] = field(default_factory=list)
    run_count: int = 0

    def add_run(self, saga: str, run: schemas.WorkerRun) -> None:
        """Count a run, and keep it if it may be among the longest."""
        self.sagas.add(saga)
        self.run_count += 1
        self.runs.append(run)
        if len(self.runs) > 2 * LISTED_RUNS:
            self.runs = self._longest_runs()

    def _longest_runs(self) -> list[schemas.WorkerRun]:
        return nlargest(LISTED_RUNS, self.runs, key=itemgetter("running_for"))

    def view(self) -> schemas.Worker:
        """Return the entry of the response."""
        announced = self.announcement
        sagas = sorted(self.sagas)[:LISTED_NAMES]
        pollers = [self.pollers[name] for name in sorted(self.pollers)[:LISTED_NAMES]]
        omitted = len(self.sagas) - len(sagas) + len(self.pollers) - len(pollers)
        return {
            "id": self.first.id,
            "name": _in_meta(self.first, "name", str),
            "identity": self.first.identity or None,
            "host": _in_meta(self.first, "host", str),
            "pid": _in_meta(self.first, "pid", int),
            "version": None if announced is None else announced.version,
            "concurrency": None if announced is None else announced.concurrency,
            "last_seen": self.last_seen,
            "silent": self.is_silent,
            "partial": self.is_partial,
            "sagas": sagas,
            "pollers": pollers,
            "omitted": omitted + (0 if announced is None else plausible_count(announced.omitted)),
            "failing_relays": failing_relays(self.first.meta),
            "run_count": self.run_count,
            "runs": self._longest_runs(),
        }


class WorkerScan:
    """One scan of the sessions. The state may change between its steps.

    Args:
        identity: only the sessions of this identity count; None for all.
        allows: returns whether the caller has a permission.
        overdue: the ids of the overdue runs.
    """

    def __init__(
        self,
        gateway: Gateway,
        *,
        identity: str | None,
        allows: Callable[[Need], bool],
        overdue: Container[int],
    ) -> None:
        self._gateway = gateway
        self._machine = gateway.machine
        self._identity = identity
        self._allows = allows
        self._overdue = overdue
        self._may_read_all = self._may_read(sagas=[""], pollers=[""])
        self._processes: dict[int, Process] = {}
        self._by_client: dict[tuple[str, str], Process] = {}
        self._by_place: dict[tuple[Any, ...], Process] = {}

    def processes(self) -> Incremental[list[Process]]:
        """Return the workers, sorted by id."""
        holding: list[int] = []
        after = None
        while sessions := self._machine.sessions.page(after, SESSIONS_PER_STEP):
            after = sessions[-1].id
            for session in sessions:
                if self._identity not in (None, session.identity):
                    continue
                if self._machine.sessions.holdings.get(session.id):
                    holding.append(session.id)
                if session.meta and "worker" in session.meta:
                    self._add_announced(session)
                    yield
            yield
        for number in holding:
            yield from self._add_holdings(number)
            yield
        return [self._processes[number] for number in sorted(self._processes)]

    def _add_announced(self, session: Session) -> None:
        try:
            announced = msgspec.convert((session.meta or {})["worker"], Announcement)
        except msgspec.ValidationError:
            return
        clients = [(session.identity, client) for client in announced.clients]
        # A repeated request can open two sessions. The worker renews only the later one.
        if clients and (earlier := self._by_client.get(clients[0])) is not None:
            self._processes.pop(earlier.first.id, None)
        process = self._processes[session.id] = Process(session, announced)
        process.is_partial = not self._may_read_all and (
            announced.omitted > 0 or not self._may_read(announced.sagas, announced.pollers)
        )
        process.sagas.update(announced.sagas)
        process.pollers.update((name, {"name": name}) for name in announced.pollers)
        self._by_client.update(dict.fromkeys(clients, process))
        self._note_renewal(process, session)

    def _may_read(self, sagas: list[str], pollers: list[str]) -> bool:
        """Return whether the caller may read all runs with these prefixes, and these rings.

        It depends on the rules alone, so it does not reveal whether a hidden run exists.
        """
        needs = [Need("read", "rings", name) for name in pollers]
        for prefix in sagas:
            needs += Need("read", "locks", prefix), transaction_need("read", name_of_key(prefix))
        return all(map(self._allows, needs))

    def _add_holdings(self, number: int) -> Incremental[None]:
        if (session := self._machine.sessions.live(number)) is None:
            return
        held = self._machine.sessions.held_by(number)
        for (token,) in held.get("grant", ()):
            self._add_run(session, token)
            yield
        for ring, member in held.get("member", ()):
            self._add_poller(session, ring, member)
            yield

    def _add_run(self, session: Session, token: int) -> None:
        """Add the run of a grant, if that is the lock of an unfinished run."""
        machine = self._machine
        runs = self._gateway.saga_runs
        grant = machine.locks.grants.live(token)
        if grant is None or MARKER not in grant.name or grant.meta == FORGETTING:
            return
        saga = grant.name.rstrip("0123456789")
        number = int(grant.name.removeprefix(saga) or 0)
        record = machine.transactions.table.get(number)
        if record is None or saga not in runs.prefixes(number, record):
            return
        needs = Need("read", "locks", grant.name), transaction_need("read", number)
        if not all(map(self._allows, needs)):
            return
        execution = runs.execution(number, record, grant)
        interrupted = runs.interrupted_step(number, record)
        run: schemas.WorkerRun = {
            "id": number,
            "key": record.key or "",
            "step": interrupted or execution.step,
            "undoing": record.undoing,
            "interrupted": interrupted is not None,
            "running_for": self._seconds_since(execution.began),
            "overdue": number in self._overdue,
        }
        self._process_of(session, grant.holder.owner).add_run(saga, run)

    def _add_poller(self, session: Session, ring: str, name: str) -> None:
        member = self._machine.rings.members.get((ring, name))
        status = None if member is None else poller_status(member.meta)
        if status is None or not self._allows(Need("read", "rings", ring)):
            return
        self._process_of(session, name).pollers[ring] = {
            "name": ring,
            "keys": plausible_count(status["keys"]),
            "failing": plausible_count(status.get("failing")),
            "overdue": plausible_count(status.get("overdue")),
            "listing_fails": status.get("listing_fails") is True,
        }

    def _process_of(self, session: Session, owner: str) -> Process:
        """Return the process of a lock's owner or a ring member, and note its session."""
        process = self._by_client.get((session.identity, owner.rpartition("/")[0]))
        if process is None:
            host = _in_meta(session, "host", str)
            pid = _in_meta(session, "pid", int)
            place = (session.id,) if None in (host, pid) else (session.identity, host, pid)
            if place not in self._by_place:
                found = Process(session, is_partial=not self._may_read_all)
                self._by_place[place] = self._processes.setdefault(session.id, found)
            process = self._by_place[place]
        self._note_renewal(process, session)
        return process

    def _note_renewal(self, process: Process, session: Session) -> None:
        # The record is from the start of the scan, which may have taken a while.
        session = self._machine.sessions.live(session.id) or session
        seconds = self._seconds_since(session.expires - session.ttl)
        process.last_seen = min(process.last_seen, seconds)
        process.is_silent &= seconds > SILENT_AFTER * session.ttl / 1000

    def _seconds_since(self, time: int) -> float:
        return max(self._machine.clock + self._gateway.clock_lag() - time, 0) / 1000


def _in_meta(session: Session, name: str, kind: type) -> Any:
    value = (session.meta or {}).get(name)
    return value if type(value) is kind else None
