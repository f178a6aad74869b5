"""Rejection of non-waiting acquires on held locks, without a log entry.

To be linearizable, the rejection must be true at some point after the request arrived. The local
state is therefore checked twice: on arrival, which costs one table lookup if the lock is free, and
again after a read barrier. If the lease has run out in the meantime, the acquire goes through the
log, because only an entry can expire a lease.
"""

from typing import Any

from raftcoord.commands import AcquireLock, AcquireLocks, SimpleLock
from raftcoord.commands.refusals import refuse
from raftcoord.errors import (
    AlreadyHeld,
    LimitMismatch,
    LockHeld,
    ModeConflict,
    RaftcoordError,
)
from raftcoord.machine.machine import Machine

_WITHOUT_EXPIRY = (ModeConflict, LimitMismatch)
"""Errors that do not say how long they remain true; such acquires go through the log."""


def is_contended(machine: Machine, command: AcquireLock | AcquireLocks | SimpleLock) -> bool:
    """Return whether this is a non-waiting acquire that the local state might reject."""
    if isinstance(command, SimpleLock):
        return command.key in machine.locks.table.rows
    if isinstance(command, AcquireLocks):
        return not command.wait and any(name in machine.locks.table.rows for name in command.names)
    return not command.wait and command.name in machine.locks.table.rows


def refusal(
    machine: Machine,
    command: AcquireLock | AcquireLocks | SimpleLock,
    identity: str,
    elapsed: int,
) -> RaftcoordError | None:
    """Return the error for a non-waiting acquire, or None if it must go through the log.

    Args:
        identity: the caller's identity.
        elapsed: estimated milliseconds since the cluster time of the local state.
    """
    if isinstance(command, SimpleLock):
        error = machine.locks.simple_refusal(command.key)
    elif isinstance(command, AcquireLocks):
        error = machine.multi_locks.refusal(command, identity)
    else:
        error = machine.locks.refusal(command, identity)
    return None if error is None or isinstance(error, _WITHOUT_EXPIRY) else _aged(error, elapsed)


def _aged(error: RaftcoordError, elapsed: int) -> RaftcoordError | None:
    """Return the error as of `elapsed` milliseconds later; None if the lease is over by then."""
    fields: dict[str, Any] = dict(error.fields)
    if isinstance(error, LockHeld):
        leases = fields["holders"] = [dict(holder) for holder in fields["holders"]]
        if fields["reason"] == "delayed" or not leases:
            fields["retry_after"] = round(fields["retry_after"] - elapsed / 1000, 3)
            if "opens_in" in fields:
                fields["opens_in"] = fields["retry_after"]
            return refuse(type(error), **fields) if fields["retry_after"] > 0 else None
    elif isinstance(error, AlreadyHeld):
        leases = [dict(fields["grant"])]
        fields["grant"] = leases[0]
    else:
        return error
    for lease in leases:
        left = round(lease["expires_in"] * 1000) - elapsed
        if left <= 0:
            return None
        lease["expires_in"] = left / 1000
        if "held_for" in lease:
            lease["held_for"] = round(lease["held_for"] + elapsed / 1000, 3)
        if "retry_after" in fields:
            fields["retry_after"] = min(fields["retry_after"], left / 1000)
    return refuse(type(error), **fields)
