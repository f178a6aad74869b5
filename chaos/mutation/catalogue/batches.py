"""Mutations of batches."""

from chaos.mutation.focus import CALM, CUTS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

WAITS = {
    **CUTS,
    "load": 150.0,
    "workloads": ("locks", "keyed"),
    "pause": 0.2,
    "faults": {"reset": 3, "slow_link": 2, "kill_leader": 2},
}
"""High lock contention, and many attempts with an unknown outcome."""

MUTATIONS = (
    Mutation(
        "batch-command-lost",
        "batches",
        "The last command of a batch is not executed.",
        (
            Edit(
                "machine.execution:Executor.execute_batch",
                "(index, commands, low)",
                "(index, commands[:-1] or commands, low)",
            ),
        ),
        focus=CALM,
    ),
    Mutation(
        "batch-answers-swapped",
        "batches",
        "The replies of a batch are delivered in reverse order.",
        (
            Edit(
                "server.gateway.in_flight:SentEntry._settle",
                "zip(submissions, ",
                "zip(submissions[::-1], ",
            ),
        ),
        focus=CALM,
    ),
    Mutation(
        "batch-with-one-revision",
        "batches",
        "All commands of a batch report the revision of the first.",
        (
            Edit(
                "server.gateway.in_flight:SentEntry._settle",
                "count(reply.first)",
                "repeat(reply.first)",
            ),
        ),
        focus=CALM,
    ),
    Mutation(
        "release-behind-an-expiry-of-its-batch",
        "batches",
        "Deadlines fire before the priority commands of a batch are executed.",
        (
            Edit(
                "machine.execution:Executor._run_commands",
                "if store.clock < store.time and not command.priority:",
                "if store.clock < store.time:",
            ),
        ),
        focus=CALM,
    ),
    Mutation(
        "batch-carried-out-again",
        "batches",
        "A retried batch is executed again.",
        (Edit("machine.execution:Executor.execute_batch", "if known is not None:", "if False:"),),
        within=10,
        focus=CUTS,
    ),
    Mutation(
        "batch-repeats-that-a-wait-goes-on",
        "batches",
        "A retried batch reports an acquire as queued although it has been granted.",
        (
            Edit(
                "machine.requests.dedup:RequestDedup.replay_batch",
                "if isinstance(reply, CHANGING):",
                "if False:",
            ),
        ),
        within=30,
        focus=WAITS,
    ),
)
