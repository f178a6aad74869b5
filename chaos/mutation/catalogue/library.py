"""Mutations of multi-locks, reentrancy and the client library."""

from chaos.mutation.focus import CALM
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

SHARING = {"workloads": ("sharing",)}
LIBRARY = {
    **CALM,
    "workloads": ("native",),
    "way": "stream",
    "seconds": 30.0,
    "faults": {"cut_clients": 6, "isolate_leader": 1},
}

MUTATIONS = (
    Mutation(
        "several-beyond-the-room",
        "locks",
        "A multi-lock waiter is granted all its locks when only the first is free.",
        (
            Edit(
                "machine.locks.scheduler:LockScheduler._can_grant_all",
                "if lock.taken + waiter.terms.permits > lock.limit:",
                "if name == waiter.name and lock.taken + waiter.terms.permits > lock.limit:",
            ),
        ),
        within=10,
        focus=SHARING,
    ),
    Mutation(
        "several-passed-by-anybody",
        "locks",
        "Any client can overtake a multi-lock waiter.",
        (
            Edit(
                "machine.locks.scheduler:LockScheduler.has_one_of",
                "if not waiter.bundle or holder is None or not self.grants.held.get(holder):\n"
                "        return False",
                "return waiter.bundle > 0",
            ),
        ),
        within=10,
        focus=SHARING,
    ),
    Mutation(
        "first-release-ends-it",
        "locks",
        "A lock acquired twice by its holder is free after one release.",
        (Edit("machine.locks.locks:Locks.release", "if grant.again:", "if False:"),),
        within=20,
        focus=SHARING,
    ),
    Mutation(
        "lease-counted-from-the-answer",
        "client",
        "A partitioned client trusts its lease a second longer than the cluster does.",
        (
            Edit(
                "client.leases:Lease.renewed",
                "self.deadline = sent + self.ttl * (1 - RATE_ERROR) - MARGIN",
                "self.deadline = now() + self.ttl + 1.0",
            ),
        ),
        within=20,
        focus=LIBRARY,
    ),
    Mutation(
        "loss-unnoticed",
        "client",
        "A client reports a lock as held until it releases it.",
        (
            Edit(
                "client.locks.registry:HeldLock.remaining",
                "if self.lost is not None or not self._keys:\n        return 0.0",
                "return 9.0",
            ),
        ),
        within=20,
        focus=LIBRARY,
    ),
)
