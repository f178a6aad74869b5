"""Mutations of linearizable reads and other responses that bypass the log."""

from chaos.mutation.focus import CUTS, KILLS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

MUTATIONS = (
    Mutation(
        "read-without-a-quorum",
        "reads",
        "A leader serves reads without confirming its leadership.",
        (
            Edit(
                "consensus.raft.reads:ReadRounds.serve",
                "if not has_quorum([*heard, me]):",
                "if False:",
            ),
        ),
        within=20,
        focus=CUTS,
    ),
    Mutation(
        "read-before-the-first-commit",
        "reads",
        "A new leader serves reads before committing an entry of its own term.",
        (
            Edit(
                "consensus.raft.replication:Replication.send_appends",
                "self.reads.fresh and core.noop_index is not None and core.commit >="
                " core.noop_index",
                "self.reads.fresh",
            ),
        ),
        within=20,
        focus=KILLS,
    ),
    Mutation(
        "read-at-a-follower",
        "reads",
        "A follower serves reads from its local state.",
        (
            Edit(
                "consensus.raft.reads:Reads.read",
                "self.forwarded.add(self._when_applied(done))",
                "done(self._core.applied)",
            ),
        ),
        focus=CUTS,
    ),
    Mutation(
        "read-before-it-is-applied",
        "reads",
        "A read is served before its read index is applied locally.",
        (
            Edit(
                "consensus.raft.reads:Reads._when_applied",
                "if index is None or index <= self._core.applied:",
                "if True:",
            ),
        ),
        within=10,
        focus=CUTS,
    ),
    Mutation(
        "read-without-the-barrier",
        "gateway",
        "The gateway treats every read as a stale read.",
        (
            Edit(
                "server.gateway.gateway:Gateway.read",
                "    if stale:",
                "    if True:",
            ),
        ),
        focus=CUTS,
    ),
    Mutation(
        "read-joins-a-barrier-under-way",
        "gateway",
        "A read joins a barrier that started before the read arrived.",
        (
            Edit(
                "server.gateway.read_batcher:ReadBatcher._send_batch",
                "batch, self._batch = self._batch, None",
                "batch = self._batch",
            ),
            Edit(
                "server.gateway.read_batcher:ReadBatcher._request_barrier",
                "    def done(index: int | None) -> None:\n",
                "    def done(index: int | None) -> None:\n"
                "        if self._batch is batch:\n"
                "            self._batch = None\n",
            ),
        ),
        within=30,
        focus=CUTS,
    ),
    Mutation(
        "refusal-without-the-barrier",
        "gateway",
        "An acquire is rejected from local state without a read barrier.",
        (
            Edit(
                "server.gateway.waiters:LockWaiters.begin",
                "self._after_barrier(lambda revision: self._confirm(wait, revision))",
                "self._confirm(wait, self._machine.applied)",
            ),
        ),
        within=10,
        focus=CUTS,
    ),
)
