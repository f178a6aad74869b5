"""Faults in what watchers are told."""

from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

WATCHING = {"workloads": ("watching",)}

MUTATIONS = (
    Mutation(
        "watch-woken-behind-the-news",
        "watches",
        "Who waits for an event is woken by it, and goes on behind it.",
        (Edit("server.gateway.watches:Watches.applied", "revision - 1", "revision"),),
        within=10,
        focus=WATCHING,
    ),
    Mutation(
        "watch-tells-again",
        "watches",
        "Where several revisions are told at once, all but the first are told again.",
        (Edit("server.gateway.watches:Watch.next", "groups[-1][0]", "groups[0][0]"),),
        within=10,
        focus=WATCHING,
    ),
    Mutation(
        "feed-left-out-of-snapshots",
        "watches",
        "A node that starts from a snapshot does not know the latest events before it.",
        (Edit("machine.machine:Machine._load", "contents.events", "contents.events[:-5]"),),
        within=10,
        focus=WATCHING,
    ),
)
