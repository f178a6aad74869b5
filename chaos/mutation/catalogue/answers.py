"""Mutations of request deduplication and of the delivery of outcomes."""

from chaos.mutation.focus import CUTS, KILLS, SNAPSHOTS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

MUTATIONS = (
    Mutation(
        "retry-applied-twice",
        "answers",
        "A retried request is executed again.",
        (
            Edit("machine.execution:Executor.execute_single", "if known is not None:", "if False:"),
            Edit("machine.execution:Executor.execute_batch", "if known is not None:", "if False:"),
        ),
        within=10,
        focus=CUTS,
    ),
    Mutation(
        "answers-lost-in-a-snapshot",
        "answers",
        "Snapshots omit the replies stored for retries.",
        (
            Edit(
                "machine.machine:Machine._tables",
                "self._store.tables.values()",
                'table for table in self._store.tables.values() if table.name != "answers"',
            ),
        ),
        focus=SNAPSHOTS,
    ),
    Mutation(
        "low-ignored",
        "answers",
        "Stored replies are kept after no retry can need them.",
        (
            Edit(
                "machine.requests.dedup:RequestDedup._update_gateway",
                "if low > gateway.low:",
                "if False:",
            ),
        ),
    ),
    Mutation(
        "answer-of-another-request",
        "answers",
        "A request gets the stored reply of the previous request.",
        (
            Edit(
                "machine.requests.dedup:RequestDedup.begin",
                "self.replies.get((envelope.gateway, envelope.seq))",
                "self.replies.get((envelope.gateway, envelope.seq - 1))",
            ),
        ),
    ),
    Mutation(
        "members-differ",
        "machine",
        "Every second member cleans up a session in reverse order, and digests are not compared.",
        (
            Edit(
                "machine.store.tables:Store.__init__",
                "self.clock = 0\n",
                "self.clock = 0\n"
                "    Store.made = getattr(Store, 'made', 0) + 1\n"
                "    self.second = Store.made % 2 == 0\n",
            ),
            Edit(
                "machine.sessions:Sessions._end",
                "sorted(ending.get(kind, ()))",
                "sorted(ending.get(kind, ()), reverse=store.second)",
            ),
            Edit(
                "consensus.raft.replication:Replication._compare_digests",
                "if not self.digests.report(member, index, digest):",
                "if True:",
            ),
        ),
        within=10,
        focus={"workloads": ("sessions",)},
    ),
    Mutation(
        "bug-not-undone",
        "machine",
        "A failing command's partial changes are not rolled back on any member.",
        (
            Edit(
                "machine.execution:Executor._roll_back",
                "self._store.rollback(savepoint)",
                "pass",
            ),
            Edit(
                "machine.sessions:Sessions.open",
                "return SessionOpened(",
                "if envelope.seq % 5 == 0:\n"
                "        raise RuntimeError('a bug')\n"
                "    return SessionOpened(",
            ),
        ),
        within=10,
        focus={"workloads": ("sessions",)},
    ),
    Mutation(
        "retry-under-no-id",
        "gateway",
        "A retry is sent without its request id.",
        (
            Edit(
                "server.gateway.pending_commands:PendingCommands._retry_parked",
                "            entry.resume(self.now())",
                "            from msgspec.structs import replace\n"
                "            from raftcoord.commands import Batch, decode\n"
                "            again = decode(entry._payload)\n"
                "            if isinstance(again.command, Batch):\n"
                "                parts = [replace(part, seq=0) for part in again.command.parts]\n"
                "                again = replace(again, command=Batch(tuple(parts)))\n"
                "            entry._payload = encode(replace(again, seq=0))\n"
                "            entry.resume(self.now())",
            ),
        ),
        within=20,
        focus=CUTS,
    ),
    Mutation(
        "unknown-told-as-refused",
        "gateway",
        "A timed-out command that may have been executed is reported as rejected.",
        (
            Edit(
                "server.gateway.pending_commands:Submission.time_out",
                "if self.may_have_executed():",
                "if False:",
            ),
        ),
        within=30,
        focus=CUTS,
    ),
    Mutation(
        "unknown-told-as-done",
        "gateway",
        "An attempt with an unknown outcome is reported as rejected instead of retried.",
        (
            Edit(
                "server.gateway.pending_commands:SentEntry._outcome",
                '    if outcome.kind == "unknown":\n        self.unsure = True\n',
                '    if outcome.kind == "unknown":\n'
                "        self._refused(NoLeader('nothing was executed', retry_after=1))\n"
                "        return\n",
            ),
            Edit(
                "server.gateway.pending_commands:SentEntry._outcome",
                "    elif not self.unsure and",
                "    if not self.unsure and",
            ),
        ),
        within=20,
        focus=CUTS,
    ),
    Mutation(
        "grant-not-told",
        "gateway",
        "A waiter's outcome is delivered to the next waiter.",
        (
            Edit(
                "server.gateway.waiters:LockWaiters.event",
                "wait = self._waits.get(request.seq)",
                "wait = self._waits.get(request.seq + 1) or self._waits.get(request.seq)",
            ),
        ),
        within=10,
        focus={"workloads": ("locks",)},
    ),
    Mutation(
        "keepalives-mixed-up",
        "gateway",
        "Batched keepalives get each other's replies.",
        (
            Edit(
                "server.gateway.keepalives:Keepalives.send",
                "zip(reply.ids, reply.expires_in, strict=True)",
                "zip(reply.ids, reply.expires_in[::-1], strict=True)",
            ),
        ),
        within=20,
        focus={"workloads": ("sessions",)},
    ),
    Mutation(
        "never-answered",
        "gateway",
        "A command that times out never gets a response.",
        (
            Edit(
                "server.gateway.pending_commands:_Deadlines._expire",
                "                submission.time_out()",
                "                pass",
            ),
            Edit(
                "server.gateway.pending_commands:SentEntry._outcome",
                "    self._owner.park(self)",
                "    return",
            ),
        ),
        within=10,
        focus=KILLS,
    ),
)
