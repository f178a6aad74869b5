"""Faults in what is done once under a caller's own key."""

from chaos.mutation.focus import CUTS, SNAPSHOTS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

KEYED = {"workloads": ("keyed",)}

MUTATIONS = (
    Mutation(
        "keys-lost-in-a-snapshot",
        "keys",
        "A snapshot does not hold what was done under callers' keys.",
        (Edit("machine.machine:Machine._tables", "        self.keys.table,\n", ""),),
        focus={**SNAPSHOTS, **KEYED},
    ),
    Mutation(
        "key-not-known-while-it-waits",
        "keys",
        "A repeat of an acquire that waits in a queue counts as the first.",
        (
            Edit(
                "machine.requests.idempotency:IdempotencyKeys.once",
                "if kept is None:",
                "if kept is None or not kept.answer:",
            ),
        ),
        focus=KEYED,
    ),
    Mutation(
        "key-kept-by-its-node",
        "keys",
        "What was done under a key is known again through the same node only.",
        (
            Edit(
                "machine.requests.idempotency:IdempotencyKeys.once",
                "kept = self.find(envelope.identity, key.name)\n",
                "kept = self.find(envelope.identity, key.name)\n"
                "    if kept and kept.attempts and kept.attempts[0].gateway != envelope.gateway:\n"
                "        kept = None\n",
            ),
        ),
        focus={**CUTS, **KEYED},
    ),
    Mutation(
        "fetched-grant-given-back",
        "keys",
        "A grant is given back when its first attempt's caller is gone, whoever fetched it since.",
        (
            Edit(
                "machine.replays:Repeats._join",
                "grants.answer_to(token, grant, joined(grant.requests, request), grant.again)",
                "pass",
            ),
        ),
        within=20,
        focus=KEYED,
    ),
    Mutation(
        "taken-back-and-remembered",
        "keys",
        "An acquire that was taken back keeps its key: who comes again is told of a grant that is"
        " over.",
        (
            Edit(
                "machine.requests.idempotency:IdempotencyKeys.settle",
                "if isinstance(reply, RaftcoordError):",
                "if isinstance(reply, RaftcoordError) and kept.answer:\n"
                "            continue\n"
                "        if isinstance(reply, RaftcoordError):",
            ),
        ),
        within=20,
        focus={**CUTS, **KEYED, "seconds": 40.0},
    ),
)
