"""Checks for the problems of the cluster, as this node sees them."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from math import inf
from typing import Final, Protocol

from raftcoord.commands import BudgetBounds, Need
from raftcoord.consensus.rules.slow_disks import delays_elections, majority_sync
from raftcoord.consensus.settings import CoreSettings
from raftcoord.consensus.status import LAGGING, NodeStatus, PeerStatus, available_voters
from raftcoord.errors import printable
from raftcoord.machine.budget import MEMORY
from raftcoord.machine.machine import Machine
from raftcoord.machine.store.alarms import Alarm
from raftcoord.machine.transactions.table import LISTED
from raftcoord.server.config.sections import HealthConfig
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.operations.health.access import credential_expiries
from raftcoord.server.operations.health.backlog import (
    Backlog,
    Failures,
    Handoffs,
    IdlePoller,
    backup_age,
)
from raftcoord.server.operations.health.capacity import (
    NEARLY_FULL,
    Capacity,
    describe,
    describe_share,
    large_shares,
    shortages,
)
from raftcoord.server.operations.health.relays import FailingRelays
from raftcoord.server.operations.health.sagas import StalledRuns
from raftcoord.server.operations.health.shares import HIDDEN, full_shares, may_name
from raftcoord.server.operations.health_problems import HealthProblem
from raftcoord.server.operations.leader.members import members_of
from raftcoord.shared.kinds import Kind

MAX_POLLER_GAP: Final = 300.0
"""Seconds for which a poller may have no worker, as in the alert `RaftcoordPollerUnattended`."""
MIN_KEY_REACH: Final = 4 * 86_400
"""Seconds. Payment services repeat a webhook for up to three days."""

MayRead = Callable[[Kind, str], bool]
"""Returns whether the caller may read the resources of a kind with a name ("" for all)."""


class HealthSources(Protocol):
    """The part of `AppContext` that health checks read."""

    @property
    def status(self) -> Callable[[], NodeStatus]: ...
    @property
    def machine(self) -> Machine: ...
    @property
    def extra_problems(self) -> Callable[[], list[HealthProblem]]: ...
    @property
    def gateway(self) -> Gateway: ...
    @property
    def health(self) -> HealthConfig: ...
    @property
    def capacity(self) -> Capacity: ...


def problems_of(
    context: HealthSources, backlog: Backlog, caller: str | None = None
) -> list[HealthProblem]:
    """Return all problems that this node knows of.

    Args:
        caller: the identity whose permissions decide which names are shown; None shows all.
    """
    status, machine = context.status(), context.machine
    may_read = partial(_may_read, machine, caller)
    return [
        *problems(status, machine.alarms),
        *_tolerance_problems(status),
        *context.extra_problems(),
        *_handoff_problems(backlog.handoffs, may_read),
        *_credential_problems(context, may_read),
        *_relay_problems(backlog.relays, may_read),
        *_callback_problems(backlog.failures, may_read),
        *_saga_problems(backlog.runs, may_read),
        *_transaction_problems(context),
        *memory_problems(context, caller),
        *_share_problems(context, status.id, caller),
        *_backup_problems(machine, context.health.max_backup_age),
    ]


def _may_read(machine: Machine, caller: str | None, kind: Kind, name: str) -> bool:
    access = machine.access
    return caller is None or not access.begun or access.allows(caller, Need("read", kind, name))


def warnings_of(machine: Machine) -> list[HealthProblem]:
    """Return advice that is no problem yet: an upgrade leaves a healthy cluster."""
    if machine.budget.is_chosen:
        return []
    return [HealthProblem("no-budget")]


def key_warnings(machine: Machine) -> list[HealthProblem]:
    """Return a warning if the remembered keys of runs no longer outlast a webhook's repeats."""
    keys = machine.transactions.remembered
    seconds = keys.reach() / 1000
    if seconds >= MIN_KEY_REACH:
        return []
    return [HealthProblem("keys-forgotten-early", seconds=seconds, limit_mib=keys.limit >> 20)]


def disk_warnings(status: NodeStatus) -> list[HealthProblem]:
    """Return advice about a disk that has damaged files, although the node has replaced them."""
    if status.last_replaced is None:
        return []
    count = status.counters["damaged_files"]
    return [HealthProblem("file-replaced", node=status.id, file=status.last_replaced, count=count)]


def saga_warnings(runs: StalledRuns, node: str) -> list[HealthProblem]:
    """Return a warning if the stalled runs that this node reports may not be all."""
    if not runs.uncertain:
        return []
    return [HealthProblem("run-ages-unknown", node=node, count=runs.uncertain)]


def poller_warnings(
    machine: Machine, pollers: list[IdlePoller], caller: str | None
) -> list[HealthProblem]:
    """Return a warning if pollers have had no worker for longer than a restart takes."""
    idle = [poller for poller in pollers if poller.seconds >= MAX_POLLER_GAP]
    if not idle:
        return []
    ring, seconds = idle[0]
    name = ring if _may_read(machine, caller, "rings", ring) else HIDDEN
    return [HealthProblem("pollers-unattended", count=len(idle), poller=name, seconds=seconds)]


def transaction_warnings(context: HealthSources, node: str) -> list[HealthProblem]:
    """Return a warning for each state in which this node may overlook a stuck transaction."""
    limit = context.health.max_transaction_age
    return [
        HealthProblem("transaction-ages-unknown", node=node, state=state)
        for state in LISTED
        if limit > 0 and context.gateway.ages.may_exceed(state, limit)
    ]


def problems(status: NodeStatus, alarms: Iterable[Alarm]) -> list[HealthProblem]:
    """Return the problems found in a node's status and the state machine's alarms."""
    found = list(_disk_problems(status))
    if not status.disk_hangs:  # it takes no part in elections, and would blame the others
        found += _node_problems(status)
        for name, member in members_of(status).items():
            found += _member_problems(status.id, name, member)
    found += [HealthProblem("other-cluster", node=status.id, member=it) for it in status.foreign]
    found += [HealthProblem("member-too-old", node=status.id, member=it) for it in status.too_old]
    found += _address_problems(status)
    found += _level_problems(status)
    for alarm in alarms:
        entry = str(alarm.index)
        found.append(HealthProblem("alarm", entry=entry, what=alarm.what, error=alarm.error))
    return found


def _address_problems(status: NodeStatus) -> Iterator[HealthProblem]:
    for name, own in status.configured.items():
        member = members_of(status)[name]
        differs = partial(HealthProblem, "address-differs", node=status.id, member=name)
        if own.peer != member.peer:
            yield differs(kind="peer", configured=own.peer, recorded=member.peer)
        if own.http != member.http:
            yield differs(kind="HTTP", configured=own.http, recorded=member.http)


def _disk_problems(status: NodeStatus) -> Iterator[HealthProblem]:
    for file in status.damaged:
        yield HealthProblem("file-damaged", node=status.id, file=file)
    disk = status.disk
    if status.disk_hangs and not status.damaged:  # a node without its files counts as hanging too
        yield HealthProblem("disk-hangs", node=status.id)
    elif disk is not None and not status.full and disk.needed > NEARLY_FULL * disk.usable:
        yield HealthProblem(
            "disk-nearly-full",
            node=status.id,
            needed_mib=disk.needed >> 20,
            limit_mib=disk.usable >> 20,
        )


def _node_problems(status: NodeStatus) -> Iterator[HealthProblem]:
    if status.own is None:
        yield HealthProblem("not-a-member", node=status.id)
    abstaining = [
        HealthProblem("began-empty" if member.began_late else "last-record-damaged", member=name)
        for name, member in members_of(status).items()
        if member.began_late or member.tail_cut
    ]
    yield from abstaining
    if status.leader is None and (disks := _election_problems(status)):
        yield from disks
    elif is_cut_off(status):
        yield HealthProblem("cut-off", node=status.id)
    elif status.leader is None:
        if not abstaining:  # otherwise that is the likely cause, and not an election
            yield HealthProblem("no-leader", node=status.id)
    elif not status.ready and not status.full:
        yield HealthProblem("catching-up", node=status.id, leader=status.leader)


def _election_problems(status: NodeStatus) -> list[HealthProblem]:
    """Name the disks that delay an election, if every reachable majority includes one.

    A voter whose disk hangs ignores elections, but still reports its sync time.
    """
    syncs = {
        name: member.sync_seconds or 0.0
        for name, member in members_of(status).items()
        if member.voter and member.connected
        if member.answers is not False or member.sync_seconds is not None
    }
    delays = partial(delays_elections, election_timeout=CoreSettings().election_min)
    needed = majority_sync(syncs.values(), voters_of(status))
    if needed == inf or not delays(needed):
        return []
    waits = partial(HealthProblem, "election-waits-for-disk", node=status.id)
    return [
        waits(member=name, sync_ms=round(it * 1000)) for name, it in syncs.items() if delays(it)
    ]


def is_cut_off(status: NodeStatus) -> bool:
    """Return whether the node has no leader and cannot reach a majority of the voters.

    The others may then have a leader, and this node's state may be stale. A node that reaches a
    majority would learn of a leader, unless it was removed: removed nodes are not notified.
    """
    voters = [member for member in members_of(status).values() if member.voter]
    reachable = sum(member.connected and member.answers is not False for member in voters)
    return status.leader is None and 2 * reachable <= len(voters)


def voters_of(status: NodeStatus) -> int:
    """Return the number of voting members."""
    return sum(member.voter for member in members_of(status).values())


def tolerated_failures(status: NodeStatus) -> int:
    """Return how many more voters can fail without stopping writes; negative if too many have."""
    return len(available_voters(status)) - (voters_of(status) // 2 + 1)


def _tolerance_problems(status: NodeStatus) -> Iterator[HealthProblem]:
    # One or two voters never tolerate a failure, which is the operator's choice.
    available, voters = sorted(available_voters(status)), voters_of(status)
    if status.ready and tolerated_failures(status) == 0 and len(available) < voters:
        yield HealthProblem("no-spare-voter", voters=voters, available=", ".join(available))


def _member_problems(observer: str, name: str, member: PeerStatus) -> Iterator[HealthProblem]:
    if not member.connected:
        yield HealthProblem("member-disconnected", member=name, node=observer)
    elif member.answers is False:
        yield HealthProblem("member-silent", member=name, node=observer)
    if member.lag is not None and member.lag > LAGGING:
        yield HealthProblem("member-lags", member=name, count=member.lag)
    if member.behind is not None:
        yield HealthProblem(f"member-behind-{member.behind}", member=name, node=observer)
    if member.full:
        yield HealthProblem("disk-full", node=name)


def _level_problems(status: NodeStatus) -> Iterator[HealthProblem]:
    known = {name: member.level or 0 for name, member in members_of(status).items()}
    highest = max(known.values(), default=0)
    behind = [name for name, level in known.items() if level < highest]
    if status.level < highest and behind and not status.too_old:
        yield HealthProblem(
            "upgrade-unfinished", level=status.level, members=", ".join(behind), highest=highest
        )


def _handoff_problems(handoffs: Handoffs, may_read: MayRead) -> Iterator[HealthProblem]:
    listed = handoffs.oldest[: handoffs.overdue]
    for seconds, ring, member, session in listed:
        names = {"member": member, "session": str(session), "ring": ring}
        if not may_read("rings", ring):
            names = dict.fromkeys(names, HIDDEN)
        yield HealthProblem("handoff-overdue", seconds=seconds, **names)
    if handoffs.overdue > len(listed):
        yield HealthProblem("more-handoffs-overdue", count=handoffs.overdue - len(listed))


def _credential_problems(context: HealthSources, may_read: MayRead) -> Iterator[HealthProblem]:
    machine = context.machine
    due = [one for one in credential_expiries(context.gateway) if one.is_due]
    if due:
        first = min(due)
        names = first.id, machine.access.credentials[first.id].identity
        public, identity = names if may_read("*", "") else (HIDDEN, HIDDEN)
        yield HealthProblem(
            "credentials-expire",
            count=len(due),
            credential=public,
            identity=identity,
            seconds=first.left,
        )


def _relay_problems(failing: FailingRelays, may_read: MayRead) -> Iterator[HealthProblem]:
    if failing.first is not None:
        session, database = failing.first
        names = {"database": printable(database), "session": str(session.id)}
        if not may_read("sessions", ""):
            names = dict.fromkeys(names, HIDDEN)
        yield HealthProblem("relays-fail", count=failing.relays, **names)


def _callback_problems(failures: Failures, may_read: MayRead) -> Iterator[HealthProblem]:
    if failures.first is not None:
        number, participant, callback = failures.first
        error = callback.error or ""
        if not may_read("transactions", ""):
            participant = error = HIDDEN
        yield HealthProblem(
            "callbacks-fail",
            count=failures.transactions,
            transaction=str(number),
            participant=participant,
            error=error,
        )


def _saga_problems(runs: StalledRuns, may_read: MayRead) -> Iterator[HealthProblem]:
    for code, stalled in (("step-overdue", runs.overdue), ("run-unattended", runs.unattended)):
        if (run := stalled.longest) is None:
            continue
        names = {"saga": run.saga, "step": run.step}
        if not may_read("transactions", run.saga):
            names = dict.fromkeys(names, HIDDEN)
        if stalled is runs.overdue:
            names["process"] = run.process if may_read("locks", run.saga) else HIDDEN
        number = str(run.transaction)
        yield HealthProblem(
            code, count=stalled.count, transaction=number, seconds=run.seconds, **names
        )
    if runs.held_back:
        yield HealthProblem("runs-held-back", count=runs.held_back)


def _transaction_problems(context: HealthSources) -> Iterator[HealthProblem]:
    transactions, ages = context.machine.transactions, context.gateway.ages
    for state in LISTED:
        if 0 < context.health.max_transaction_age < (age := ages.longest(state)):
            yield HealthProblem(
                f"transaction-stays-{state}",
                transaction=str(ages.oldest(state)),
                state=state,
                seconds=age,
            )
    if lost := transactions.count_of("lost"):
        yield HealthProblem("transactions-lost", count=lost)


def memory_problems(context: HealthSources, caller: str | None) -> Iterator[HealthProblem]:
    """Yield a problem for each limit on memory that is nearly reached; see `problems_of`."""
    machine = context.machine
    yield from map(describe, shortages(context.capacity.outlooks(machine)))
    for share in large_shares(machine):
        is_named = may_name(machine.access, caller, share.identity)
        yield describe_share(share if is_named else share._replace(identity=HIDDEN))
    if warnings_of(machine) and machine.budget.used > BudgetBounds.MEMORY_LIMITS[MEMORY]:
        yield HealthProblem("budget-needed")


def _share_problems(
    context: HealthSources, node: str, caller: str | None
) -> Iterator[HealthProblem]:
    for share in full_shares(context.gateway):
        is_named = may_name(context.machine.access, caller, share.identity)
        yield (share if is_named else share._replace(identity=HIDDEN)).describe(node)


def _backup_problems(machine: Machine, max_age: float) -> Iterator[HealthProblem]:
    age = backup_age(machine)
    if 0 < max_age < age:
        yield (
            HealthProblem("no-backup")
            if age == inf
            else HealthProblem("backup-overdue", seconds=age)
        )
