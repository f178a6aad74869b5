"""Mutations of locks, rings, transactions and the simple protocol."""

from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

LOCKS = {"workloads": ("locks",)}
SESSIONS = {"workloads": ("sessions",)}
RINGS = {"workloads": ("rings",)}
TRANSACTIONS = {"workloads": ("transactions",)}
SIMPLE = {"workloads": ("simple",)}
SHARING = {"workloads": ("sharing",)}

MUTATIONS = (
    Mutation(
        "two-holders",
        "locks",
        "A held lock is granted to a second client.",
        (
            Edit(
                "machine.locks.locks:Locks.check_free",
                "if queued or taken + options.permits > lock.limit:",
                "if queued:",
            ),
        ),
        focus=LOCKS,
    ),
    Mutation(
        "token-counted-by-lock",
        "locks",
        "Every seventh grant can reuse an earlier token.",
        (
            Edit(
                "machine.locks.grants:Grants.create",
                'token = store.next("token")',
                'token = store.next("token")\n'
                "    if token % 7 == 0 and token - 3 not in self.table.rows:\n"
                "        token -= 3",
            ),
        ),
        focus=LOCKS,
    ),
    Mutation(
        "release-without-the-token",
        "locks",
        "Any client can release or refresh a lock without its token.",
        (
            Edit(
                "machine.locks.locks:Locks._held",
                "grant = self.grants.live(command.token)",
                "lock = self.table.get(command.name)\n"
                "    grant = None if lock is None else self.grants.live(lock.token)",
            ),
            Edit(
                "machine.locks.locks:Locks._held",
                "if grant is not None and grant.name == command.name and grant.holder == holder:",
                "if grant is not None:",
            ),
            Edit(
                "machine.locks.locks:Locks.release",
                'self.scheduler.free(token, "released", grant)',
                'self.scheduler.free(self.table.rows[name].token, "released")',
            ),
            Edit(
                "machine.locks.locks:Locks.refresh",
                "self.grants.extend(command.token, grant, ttl)",
                "self.grants.extend(self.table.rows[command.name].token, grant, ttl)",
            ),
        ),
        focus=LOCKS,
    ),
    Mutation(
        "last-come-first-served",
        "locks",
        "A lock is granted to the newest waiter.",
        (
            Edit(
                "machine.locks.scheduler:LockScheduler.serve",
                "sequence = lock.head\n",
                "sequence = lock.tail\n",
            ),
        ),
        within=10,
        focus=LOCKS,
    ),
    Mutation(
        "wait-end-ignored",
        "locks",
        "A wait continues after its timeout.",
        (
            Edit(
                "machine.locks.queue:Queues.append",
                'self._deadlines.arm(("wait", sequence), pending.ends)',
                'self._deadlines.arm(("wait", sequence), pending.ends + 60_000)',
            ),
            Edit(
                "machine.locks.queue:Queues.is_live",
                "any(pending.ends > clock for pending in waiter.asked)",
                "True",
            ),
            Edit(
                "machine.locks.scheduler:LockScheduler._live_requests",
                "if pending.ends <= clock",
                "if False",
            ),
            Edit(
                "machine.locks.scheduler:LockScheduler._live_requests",
                "for pending in waiter.asked if pending.ends > clock",
                "for pending in waiter.asked",
            ),
        ),
        within=10,
        focus=LOCKS,
    ),
    Mutation(
        "waiter-forgotten",
        "locks",
        "A release frees the lock without serving its waiters.",
        (
            Edit(
                "machine.locks.scheduler:LockScheduler.free",
                "Lock(0, lock.head,",
                'Lock(0, 0 if reason == "released" else lock.head,',
            ),
        ),
        within=10,
        focus=LOCKS,
    ),
    Mutation(
        "dead-waiter-granted",
        "locks",
        "A waiter stays queued after its session ends and is granted the lock.",
        (
            Edit(
                "machine.sessions:Sessions._end",
                "(*END_FIRST, *self._ends)",
                '("transaction", "grant", "member")',
            ),
            Edit(
                "machine.locks.queue:Queues.is_live",
                "session is not None and self._sessions.live(session) is None",
                "False",
            ),
            Edit(
                "machine.locks.grants:Grants.expires_in",
                "if grant.holder.session is not None:",
                "if grant.holder.session not in (None, *self._sessions.table.rows):\n"
                "        return 0\n"
                "    if grant.holder.session is not None:",
            ),
            Edit(
                "machine.sessions:Sessions.add_holding",
                "self._store.set(self.holdings[number], holding, True)",
                "if number in self.holdings and self.holdings[number] is not None:\n"
                "        self._store.set(self.holdings[number], holding, True)",
            ),
        ),
        within=30,
        focus=SESSIONS,
    ),
    Mutation(
        "ring-version-not-raised",
        "rings",
        "Updating or removing a ring member does not increment the version.",
        (
            Edit(
                "machine.rings.rings:Rings._next",
                "before.version + 1\n",
                "before.version + (self._members_by_ring[name].get(member_id) is None)\n",
            ),
        ),
        focus=RINGS,
    ),
    Mutation(
        "member-does-not-leave",
        "rings",
        "Leaving a ring increments its version but keeps the member.",
        (
            Edit(
                "machine.rings.rings:Rings._place",
                "        store.unset(inside, member_id)\n",
                "",
            ),
        ),
        focus=RINGS,
    ),
    Mutation(
        "lookup-by-an-older-version",
        "rings",
        "A lookup uses the ring's previous version.",
        (
            Edit(
                "machine.rings.points:PointCache.load",
                "cached.ring is ring:",
                "cached.ring.version >= ring.version - 1:",
            ),
        ),
        focus=RINGS,
    ),
    Mutation(
        "decision-without-a-vote",
        "transactions",
        "A transaction commits although a vote is missing.",
        (
            Edit(
                "machine.transactions.transactions:Transactions.commit", "if missing:", "if False:"
            ),
        ),
        focus=TRANSACTIONS,
    ),
    Mutation(
        "auto-decides-too-early",
        "transactions",
        "With `auto` the first vote decides.",
        (
            Edit(
                "machine.transactions.transactions:Transactions._count",
                'if record.decide == "auto" and not record.missing():',
                'if record.decide == "auto":',
            ),
        ),
        focus=TRANSACTIONS,
    ),
    Mutation(
        "abort-after-commit",
        "transactions",
        "A rollback overrides a commit.",
        (
            Edit(
                "machine.transactions.transactions:Transactions.rollback",
                'if record.decision == "commit":',
                "if False:",
            ),
        ),
        focus=TRANSACTIONS,
    ),
    Mutation(
        "timeout-not-applied",
        "transactions",
        "A transaction stays open after its timeout.",
        (
            Edit(
                "machine.transactions.reads:TransactionReads._over",
                'return "timeout" if record.deadline <= self._store.clock else None',
                "return None",
            ),
            Edit(
                "machine.transactions.transactions:Transactions.expire",
                'self._decide(number, record, "abort", "timeout")',
                'self._deadlines.disarm(("transaction", number))',
            ),
        ),
        within=10,
        focus=TRANSACTIONS,
    ),
    Mutation(
        "timeout-too-early",
        "transactions",
        "A transaction times out 300 ms early.",
        (
            Edit(
                "machine.transactions.reads:TransactionReads._over",
                "record.deadline <= self._store.clock",
                "record.deadline - 300 <= self._store.clock",
            ),
        ),
        within=10,
        focus=TRANSACTIONS,
    ),
    Mutation(
        "vote-overwritten",
        "transactions",
        "A participant may change its vote.",
        (
            Edit(
                "machine.transactions.transactions:Transactions.vote",
                "if given[name] not in (None, vote):",
                "if False:",
            ),
        ),
        within=30,
        focus=TRANSACTIONS,
    ),
    Mutation(
        "acknowledgement-lost",
        "transactions",
        "Each acknowledgement erases the earlier ones.",
        (
            Edit(
                "machine.transactions.records:Transaction.with_acks",
                "item.acked or item.name in names",
                "item.name in names",
            ),
        ),
        within=10,
        focus=TRANSACTIONS,
    ),
    Mutation(
        "prepared-over",
        "simple",
        "A prepare replaces an undecided one.",
        (
            Edit(
                "machine.simple:Simple.prepare",
                'if present is not None and present.state == "prepared":',
                "if False:",
            ),
        ),
        within=10,
        focus=SIMPLE,
    ),
    Mutation(
        "unlocked-by-any-value",
        "simple",
        "A lock of the simple protocol is freed by any value.",
        (
            Edit(
                "machine.locks.locks:Locks.release_simple",
                " or grant.holder.owner != value",
                "",
            ),
        ),
        within=10,
        focus=SIMPLE,
    ),
    Mutation(
        "one-permit-too-many",
        "locks",
        "A waiter is granted a semaphore although one permit is missing.",
        (
            Edit(
                "machine.locks.scheduler:LockScheduler.serve",
                "if lock.taken + waiter.terms.permits > lock.limit:",
                "if lock.taken + waiter.terms.permits > lock.limit + 1:",
            ),
        ),
        within=10,
        focus=SHARING,
    ),
    Mutation(
        "reader-passes-a-writer",
        "locks",
        "A shared acquire overtakes queued waiters.",
        (
            Edit(
                "machine.locks.locks:Locks.check_free",
                "if queued or taken",
                "if (queued and options.permits == WHOLE) or taken",
            ),
        ),
        within=10,
        focus=SHARING,
    ),
    Mutation(
        "delay-forgotten",
        "locks",
        "The lock delay is ignored when a holder is lost.",
        (
            Edit(
                "machine.locks.grants:Grants.closed_until",
                'if reason != "released":',
                "if False:",
            ),
        ),
        within=10,
        focus=SHARING,
    ),
)
