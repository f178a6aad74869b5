"""Mutations of client leader elections and run-once slots."""

from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

ELECTIONS = {"workloads": ("elections",)}

MUTATIONS = (
    Mutation(
        "value-goes-with-its-leader",
        "elections of callers",
        "An election loses its proclaimed value when it becomes vacant.",
        (
            Edit(
                "machine.locks.elections:Elections._vacate",
                "Election(ended, record.value, number)",
                "Election(ended, None, number)",
            ),
        ),
        focus=ELECTIONS,
    ),
    Mutation(
        "former-leader-proclaims",
        "elections of callers",
        "A former leader can set the value with a stale token.",
        (
            Edit(
                "machine.locks.elections:Elections.proclaim",
                "self._locks.require_holder(grant, envelope)",
                "if name not in self.table.rows:\n"
                "            self._locks.require_holder(grant, envelope)",
            ),
        ),
        focus=ELECTIONS,
    ),
    Mutation(
        "slot-for-everybody",
        "slots",
        "A claimed slot is also granted to the next claimant.",
        (
            Edit(
                "machine.locks.once:Once.known",
                "(record.identity, record.owner) == (identity, command.owner)",
                "record.identity == identity",
            ),
        ),
        focus=ELECTIONS,
    ),
    Mutation(
        "slot-forgotten-early",
        "slots",
        "A slot is forgotten after two seconds, whatever its retention.",
        (
            Edit(
                "machine.locks.once:Once.claim",
                "store.time, command.retention)",
                "store.time, min(command.retention, 2_000))",
            ),
        ),
        within=10,
        focus=ELECTIONS,
    ),
)
