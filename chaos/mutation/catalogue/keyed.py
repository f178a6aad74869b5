"""Mutations of idempotency keys."""

from chaos.mutation.focus import CALM, CUTS, SNAPSHOTS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

KEYED = {"workloads": ("keyed",)}

MUTATIONS = (
    Mutation(
        "keys-lost-in-a-snapshot",
        "keys",
        "Snapshots omit idempotency keys.",
        (
            Edit(
                "machine.machine:Machine._tables",
                "self._store.tables.values()",
                'table for table in self._store.tables.values() if table.name != "keys"',
            ),
        ),
        focus={**SNAPSHOTS, **KEYED},
    ),
    Mutation(
        "key-not-known-while-it-waits",
        "keys",
        "A retry of a queued acquire is treated as a new request.",
        (
            Edit(
                "machine.requests.idempotency:IdempotencyKeys.once",
                "if record is None:",
                "if record is None or not record.answer:",
            ),
        ),
        focus=KEYED,
    ),
    Mutation(
        "key-kept-by-its-node",
        "keys",
        "An idempotency key is recognized only through the node that first received it.",
        (
            Edit(
                "machine.requests.idempotency:IdempotencyKeys.once",
                "record = self.find(envelope.identity, key.name)\n",
                "record = self.find(envelope.identity, key.name)\n"
                "    if record and record.attempts"
                " and record.attempts[0].gateway != envelope.gateway:\n"
                "        record = None\n",
            ),
        ),
        focus={**CUTS, **KEYED},
    ),
    Mutation(
        "fetched-grant-given-back",
        "keys",
        "A grant is released when its first attempt is cancelled, even if a retry received it.",
        (
            Edit(
                "machine.replays:Replays._join",
                "grants.set_requests(token, grant, joined(grant.requests, request), grant.again)",
                "pass",
            ),
        ),
        within=20,
        focus=KEYED,
    ),
    Mutation(
        "taken-back-and-remembered",
        "keys",
        "A cancelled acquire keeps its key, so a retry receives a grant that has ended.",
        (
            Edit(
                "machine.requests.idempotency:IdempotencyKeys.settle",
                "if isinstance(reply, RaftcoordError):",
                "if isinstance(reply, RaftcoordError) and record.answer:\n"
                "            continue\n"
                "        if isinstance(reply, RaftcoordError):",
            ),
        ),
        within=20,
        focus={**CUTS, **KEYED, "seconds": 40.0},
    ),
    Mutation(
        "lane-executes-late-duplicate",
        "keys",
        "A lane deletes its previous key, but does not reject a duplicate of it.",
        (Edit("machine.requests.lanes:Lanes.locate", "lane.number > number", "False"),),
        focus={**CALM, **KEYED},
    ),
)
