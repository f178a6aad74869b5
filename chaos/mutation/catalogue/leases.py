"""Mutations of cluster time, sessions and leases."""

from chaos.mutation.focus import CALM, KILLS, SNAPSHOTS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

SESSIONS = {"workloads": ("sessions",)}
LOCKS = {"workloads": ("locks",)}

MUTATIONS = (
    Mutation(
        "clock-leaps-at-a-failover",
        "clock",
        "A new leader's clock starts five seconds ahead.",
        (
            Edit(
                "consensus.raft.proposals:Proposals._noop_applied",
                "        self._clock.start(start, core.now())",
                "        start += 5000 if core.applied > 3 else 0\n"
                "        self._clock.start(start, core.now())",
            ),
        ),
        focus={**KILLS, "workloads": ("locks", "sessions")},
    ),
    Mutation(
        "clock-runs-fast-after-a-failover",
        "clock",
        "Cluster time runs at double speed after its first three seconds.",
        (
            Edit(
                "consensus.rules.clock:ClusterClock.read",
                "int((now - self._read_at) * 1000)",
                "int((now - self._read_at) * (2000 if self._time > 3000 else 1000))",
            ),
        ),
        focus={**KILLS, "workloads": ("locks", "sessions")},
    ),
    Mutation(
        "clock-stands-still",
        "clock",
        "Cluster time advances at a tenth of its speed.",
        (
            Edit(
                "consensus.rules.clock:ClusterClock.read",
                "self._time += elapsed",
                "self._time += elapsed // 10",
            ),
        ),
        focus=LOCKS,
    ),
    Mutation(
        "nothing-expires-by-itself",
        "clock",
        "An idle leader appends no entry when a deadline passes.",
        (
            Edit(
                "consensus.raft.proposals:Proposals._advance_clock",
                "if core.settings.advance is None or",
                "if True or",
            ),
        ),
        within=20,
        focus={**LOCKS, "load": 2.0},
    ),
    Mutation(
        "session-lives-too-long",
        "sessions",
        "A session expires three seconds late.",
        (
            Edit(
                "machine.sessions:Sessions.live",
                "session.expires <= self._store.clock",
                "session.expires + 3000 <= self._store.clock",
            ),
            Edit(
                "machine.sessions:Sessions.expire",
                'yield from self._end(self.table.rows[number], "expired")',
                "session = self.table.rows[number]\n"
                "    if session.expires + 3000 > self._store.clock:\n"
                '        self._deadlines.arm(("session", number), session.expires + 3000)\n'
                "    else:\n"
                '        yield from self._end(session, "expired")',
            ),
        ),
        within=10,
        focus=SESSIONS,
    ),
    Mutation(
        "keepalive-adds-up",
        "sessions",
        "A keepalive extends the session from its old expiry instead of from now.",
        (
            Edit(
                "machine.sessions:Sessions._extend",
                "if expires > session.expires:",
                "expires = session.expires + session.ttl\n    if expires > session.expires:",
            ),
        ),
        within=10,
        focus=SESSIONS,
    ),
    Mutation(
        "members-outlive-their-session",
        "rings",
        "Ring members remain after their session ends.",
        (Edit("machine.sessions:Sessions._end", "*self._ends)", '"grant")'),),
        within=10,
        focus=SESSIONS,
    ),
    Mutation(
        "transactions-outlive-their-session",
        "transactions",
        "Transactions stay open after their session ends.",
        (
            Edit(
                "machine.sessions:Sessions._end",
                "(*END_FIRST, *self._ends)",
                '("wait", "grant", "member")',
            ),
            Edit(
                "machine.transactions.reads:TransactionReads._over",
                "record.session is not None and self._sessions.live(record.session) is None",
                "False",
            ),
        ),
        within=20,
        focus=SESSIONS,
    ),
    Mutation(
        "refresh-without-effect",
        "locks",
        "A refresh is confirmed without extending the lease.",
        (
            Edit(
                "machine.locks.locks:Locks.refresh",
                "self.grants.extend(command.token, grant, ttl)",
                "grant",
            ),
        ),
        focus=CALM,
    ),
    Mutation(
        "lease-from-the-wrong-moment",
        "locks",
        "A refresh extends the lease from its old expiry instead of from now.",
        (
            Edit(
                "machine.locks.grants:Grants.extend",
                "    extended = replace(",
                "    if grant.expires is not None:\n"
                "        expires = grant.expires + ttl\n"
                "    extended = replace(",
            ),
        ),
        within=10,
        focus=LOCKS,
    ),
    Mutation(
        "lease-ends-early",
        "locks",
        "A lease counts as expired 200 ms early.",
        (
            Edit(
                "machine.locks.grants:Grants.live",
                "grant.expires <= self._store.clock",
                "grant.expires - 200 <= self._store.clock",
            ),
        ),
        within=10,
        focus=LOCKS,
    ),
    Mutation(
        "deadlines-lost-at-a-restore",
        "snapshots",
        "Deadlines are not restored from a snapshot, so restored objects never expire.",
        (
            Edit(
                "machine.machine:Machine._load",
                "self._deadlines.load_in_steps(contents.armed)",
                "self._deadlines.load_in_steps({})",
            ),
        ),
        focus=SNAPSHOTS,
    ),
    Mutation(
        "token-reused-after-a-restore",
        "snapshots",
        "Tokens restart at 1 after a snapshot is restored.",
        (
            Edit(
                "machine.machine:Machine._load",
                "store.counters.update(head.counters)",
                'store.counters.update({**head.counters, "token": 0})',
            ),
        ),
        focus=SNAPSHOTS,
    ),
)
