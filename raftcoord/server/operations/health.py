"""Problems of the cluster as this node sees them, one message each.

The console translates these messages by pattern; keep `console/pages/health.js` in step.
"""

from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import Final, Protocol

from raftcoord.commands import BACKUPS_RECORDED, BUDGETED, BudgetBounds, Need, TransactionBounds
from raftcoord.consensus.addresses import differences
from raftcoord.consensus.settings import MemberAddress
from raftcoord.consensus.status import LAGGING, NodeStatus, PeerStatus, available_voters
from raftcoord.kinds import Kind
from raftcoord.machine.budget import MEMORY
from raftcoord.machine.machine import Machine
from raftcoord.machine.store.alarms import Alarm
from raftcoord.machine.transactions.table import LISTED
from raftcoord.server.config.sections import HealthConfig
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.operations.backlog import Backlog, Failures, Handoffs, backup_age
from raftcoord.server.operations.capacity import (
    NEARLY_FULL,
    Capacity,
    describe,
    describe_share,
    duration,
    large_shares,
    shortages,
)
from raftcoord.server.operations.expiry import credential_expiries
from raftcoord.server.operations.members import members_of
from raftcoord.server.operations.shares import HIDDEN, full_shares, may_name

_SET_ONE: Final = "set one with `raftcoord budget set --memory SIZE`"

MayRead = Callable[[Kind, str], bool]
"""Returns whether the caller may read the resources of a kind with a name ("" for all)."""


class HealthSources(Protocol):
    """The part of `AppContext` that health checks read."""

    @property
    def status(self) -> Callable[[], NodeStatus]: ...
    @property
    def machine(self) -> Machine: ...
    @property
    def extra_problems(self) -> Callable[[], list[str]]: ...
    @property
    def gateway(self) -> Gateway: ...
    @property
    def health(self) -> HealthConfig: ...
    @property
    def capacity(self) -> Capacity: ...


def problems_of(context: HealthSources, backlog: Backlog, caller: str | None = None) -> list[str]:
    """Return all problems that this node knows of.

    Args:
        caller: the identity whose permissions decide which names are shown; None shows all.
    """
    status, machine, access = context.status(), context.machine, context.machine.access

    def may_read(kind: Kind, name: str) -> bool:
        return caller is None or not access.begun or access.allows(caller, Need("read", kind, name))

    return [
        *problems(status, machine.alarms),
        *_tolerance_problems(status),
        *context.extra_problems(),
        *_handoff_problems(backlog.handoffs, may_read),
        *_credential_problems(context, may_read),
        *_callback_problems(backlog.failures, may_read),
        *_transaction_problems(context),
        *memory_problems(context, caller),
        *_share_problems(context, status.id, caller),
        *_backup_problems(machine, context.health.max_backup_age),
    ]


def warnings_of(machine: Machine) -> list[str]:
    """Return advice that is no problem yet: an upgrade or a restore leaves a healthy cluster."""
    if machine.level < BUDGETED or machine.budget.is_chosen:
        return []
    return [
        f"the cluster has no memory budget, so its state can outgrow the nodes' memory: {_SET_ONE}"
    ]


def problems(status: NodeStatus, alarms: Iterable[Alarm]) -> list[str]:
    """Return the problems found in a node's status and the state machine's alarms."""
    found = list(_disk_problems(status))
    if not status.disk_hangs:  # it would blame the others for the messages that it ignores
        found += _node_problems(status)
        for name, member in members_of(status).items():
            found += _member_problems(status.id, name, member)
    for name, configured in status.configured.items():
        member = members_of(status)[name]
        found += differences(status.id, name, configured, MemberAddress(member.peer, member.http))
    found += _level_problems(status)
    for alarm in alarms:
        found.append(
            f"entry {alarm.index} hit a bug and was rolled back: {alarm.what}, {alarm.error}"
        )
    return found


def _disk_problems(status: NodeStatus) -> Iterator[str]:
    disk = status.disk
    if status.disk_hangs:
        yield (
            f"the disk of {status.id} hangs: the node counts for no majority until its write ends;"
            " check the volume"
        )
    elif disk is not None and not status.full and disk.needed > NEARLY_FULL * disk.usable:
        yield (
            f"the disk of {status.id} is nearly full: the node needs {disk.needed >> 20} of the"
            f" {disk.usable >> 20} MiB that it can use; enlarge the disk, or delete data"
        )


def _node_problems(status: NodeStatus) -> Iterator[str]:
    if status.own is None:
        yield f"{status.id} is not a member of the cluster, as far as it knows"
    if is_cut_off(status):
        yield (
            f"{status.id} cannot reach a majority of the voters: it commits nothing and cannot"
            " tell whether the others have a leader"
        )
    elif status.leader is None:
        yield (
            f"{status.id} knows no leader but reaches a majority: either an election is in"
            f" progress, or {status.id} was removed from the cluster"
        )
    elif not status.ready and not status.full:
        yield f"{status.id} has not caught up with {status.leader} yet"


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


def _tolerance_problems(status: NodeStatus) -> Iterator[str]:
    # One or two voters never tolerate a failure, which is the operator's choice.
    available, voters = sorted(available_voters(status)), voters_of(status)
    if status.ready and tolerated_failures(status) == 0 and len(available) < voters:
        yield (
            f"the cluster tolerates no further failure: of {voters} voters, only"
            f" {', '.join(available)} are available; do not stop any of them"
        )


def _member_problems(observer: str, name: str, member: PeerStatus) -> Iterator[str]:
    if not member.connected:
        yield f"{name} is not connected to {observer}"
    elif member.answers is False:
        yield f"{name} is connected to {observer} and does not answer"
    if member.lag is not None and member.lag > LAGGING:
        yield f"{name} is {member.lag} entries behind"
    if member.behind == "slow":
        yield (
            f"{name} is behind: it is catching up, or its link or disk is too slow for the writes"
        )
    elif member.behind is not None:
        yield (
            f"{name} is behind: the {member.behind} of {observer} cannot hold the entries that"
            f" arrive while {name} catches up; speed up its link, or write less for a while"
        )
    if member.full:
        yield f"the disk of {name} is full: it rejects writes"


def _level_problems(status: NodeStatus) -> Iterator[str]:
    known = {name: member.level or 0 for name, member in members_of(status).items()}
    highest = max(known.values(), default=0)
    behind = [name for name, level in known.items() if level < highest]
    if status.level < highest and behind:
        yield (
            f"the cluster stays at feature level {status.level} until {', '.join(behind)} can"
            f" support level {highest} too"
        )


def _handoff_problems(handoffs: Handoffs, may_read: MayRead) -> Iterator[str]:
    listed = handoffs.oldest[: handoffs.overdue]
    for seconds, ring, member, session in listed:
        names = (member, session, ring) if may_read("rings", ring) else (HIDDEN,) * 3
        # Ending the session of a process that still serves the keys would give them two owners.
        yield (
            "member {} (session {}) of ring {} has owed a handoff".format(*names)
            + f" for {duration(seconds)}, and the keys that it lost have no owner: repair or stop"
            " its process; end its session only after the process has stopped"
        )
    if handoffs.overdue > len(listed):
        yield f"further ring members with an overdue handoff: {handoffs.overdue - len(listed)}"


def _credential_problems(context: HealthSources, may_read: MayRead) -> Iterator[str]:
    machine = context.machine
    due = [one for one in credential_expiries(machine, context.gateway.clock_lag()) if one.is_due]
    if due:
        first = min(due)
        names = first.id, machine.access.credentials[first.id].identity
        public, identity = names if may_read("*", "") else (HIDDEN, HIDDEN)
        yield (
            f"credentials near the end of their lifetime: {len(due)}; the first is {public} of"
            f" {identity}, which expires in {duration(first.left)}: replace each, then revoke it;"
            " `raftcoord access credentials` shows all"
        )


def _callback_problems(failures: Failures, may_read: MayRead) -> Iterator[str]:
    if failures.first is not None:
        number, participant, callback = failures.first
        error = callback.error
        if not may_read("transactions", ""):
            participant = error = HIDDEN
        yield (
            f"transactions whose callbacks keep failing: {failures.transactions}; the oldest is"
            f" {number}, at participant {participant} ({error}): repair the participant;"
            " `raftcoord tx ls` shows all errors"
        )


def _transaction_problems(context: HealthSources) -> Iterator[str]:
    transactions, ages = context.machine.transactions, context.gateway.ages
    for state in LISTED:
        if 0 < context.health.max_transaction_age < (age := ages.longest(state)):
            condition = "open" if state == "open" else f"{state} and unacknowledged"
            yield (
                f"transaction {ages.oldest(state)} has been {condition} for {duration(age)}:"
                f" `raftcoord tx ls --state {state}` shows what it and any others wait for"
            )
    if lost := transactions.count_of("lost"):
        yield (
            f"transactions that a restore interrupted: {lost}; list them with"
            " `raftcoord tx ls --state lost`, finish or undo each by hand, then forget it"
        )


def memory_problems(context: HealthSources, caller: str | None) -> Iterator[str]:
    """Yield a problem for each limit on memory that is nearly reached; see `problems_of`."""
    machine = context.machine
    if machine.level >= BUDGETED:
        yield from map(describe, shortages(context.capacity.outlooks(machine)))
        for share in large_shares(machine):
            is_named = may_name(machine.access, caller, share.identity)
            yield describe_share(share if is_named else share._replace(identity=HIDDEN))
        if warnings_of(machine) and machine.budget.used > BudgetBounds.MEMORY_LIMITS[MEMORY]:
            yield (
                "the state has outgrown the default memory budget, and the cluster has none:"
                f" {_SET_ONE}"
            )
    elif (used := machine.transactions.bytes / TransactionBounds.TRACKED_BYTES) > NEARLY_FULL:
        yield (
            f"transactions use {used * 100:.0f} % of their size limit, at which new ones are"
            " rejected: repair failing participants, or shorten the retention"
        )


def _share_problems(context: HealthSources, node: str, caller: str | None) -> Iterator[str]:
    for share in full_shares(context.gateway):
        is_named = may_name(context.machine.access, caller, share.identity)
        yield (share if is_named else share._replace(identity=HIDDEN)).describe(node)


def _backup_problems(machine: Machine, max_age: float) -> Iterator[str]:
    age = backup_age(machine)
    if 0 < max_age < age and machine.level >= BACKUPS_RECORDED:
        fact = "is recorded" if age == inf else f"has been saved for {duration(age)}"
        yield f"no backup {fact}: run `raftcoord snapshot save`, and check its schedule"
