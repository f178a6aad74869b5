"""Mutations of watches."""

from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

WATCHING = {"workloads": ("watching",)}

MUTATIONS = (
    Mutation(
        "watch-woken-behind-the-news",
        "watches",
        "A watch skips the event that woke it.",
        (Edit("server.gateway.watches:Watches.applied", "revision - 1", "revision"),),
        within=10,
        focus=WATCHING,
    ),
    Mutation(
        "watch-tells-again",
        "watches",
        "After delivering several revisions, a watch repeats all but the first.",
        (Edit("server.gateway.watches:Watch.next", "groups[-1][0]", "groups[0][0]"),),
        within=10,
        focus=WATCHING,
    ),
    Mutation(
        "feed-left-out-of-snapshots",
        "watches",
        "Restoring a snapshot loses its latest events.",
        (Edit("machine.machine:Machine._load", "contents.events", "contents.events[:-5]"),),
        within=10,
        focus=WATCHING,
    ),
)
