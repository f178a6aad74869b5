"""Faults in what a commit rests on, and in telling what was decided."""

from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

GUARDED = {"workloads": ("guarded",)}
TOLD = {"workloads": ("told",)}

MUTATIONS = (
    Mutation(
        "guards-not-judged",
        "transactions",
        "Guards are looked at when a transaction begins, and not when it commits.",
        (
            Edit(
                "machine.transactions.transactions:Transactions._commit",
                "if failed is None:",
                "if True:",
            ),
        ),
        focus=GUARDED,
    ),
    Mutation(
        "guard-on-any-token",
        "transactions",
        "A guard on a lock holds while anybody has the lock.",
        (
            Edit(
                "machine.transactions.guards:Guards._holds",
                "self._locks.check(guard.lock, guard.token) is not None",
                "bool(self._locks.get(guard.lock).holders)",
            ),
        ),
        within=10,
        focus=GUARDED,
    ),
    Mutation(
        "guard-on-the-dead",
        "transactions",
        "A guard on a session holds after the session has ended.",
        (
            Edit(
                "machine.transactions.guards:Guards._holds",
                "self._sessions.live(guard.session) is not None",
                "guard.session > 0",
            ),
        ),
        within=10,
        focus=GUARDED,
    ),
    Mutation(
        "guard-on-any-owner",
        "transactions",
        "A guard on the owner of a key holds whoever owns it.",
        (
            Edit(
                "machine.transactions.guards:Guards._holds",
                "self._rings.settled(guard.ring, guard.key) == guard.member",
                "self._rings.settled(guard.ring, guard.key) is not None",
            ),
        ),
        within=10,
        focus=GUARDED,
    ),
    Mutation(
        "vote-behind-the-rollback",
        "transactions",
        "A participant that has rolled back may vote as it did before.",
        (
            Edit(
                "machine.transactions.transactions:Transactions.vote",
                "if record.closed(votes):",
                "if False:",
            ),
        ),
        within=10,
        focus=GUARDED,
    ),
    Mutation(
        "any-answer-acknowledges",
        "callbacks",
        "Whatever a participant answers when it is told a decision counts as its acknowledgement.",
        (
            Edit(
                "server.callbacks.notifier:DecisionNotifier._try",
                "if not 200 <= status < 300:",
                "if False:",
            ),
        ),
        focus=TOLD,
    ),
    Mutation(
        "told-by-anybody",
        "callbacks",
        "A member that does not lead tells decisions, too.",
        (
            Edit(
                "server.callbacks.notifier:DecisionNotifier.leader_changed",
                "leads = self._opened and self._node.leads",
                "leads = self._opened",
            ),
        ),
        focus=TOLD,
    ),
    Mutation(
        "left-untold-by-the-next-leader",
        "callbacks",
        "A new leader tells what is decided under it, and not what the last one left.",
        (
            Edit(
                "server.callbacks.notifier:DecisionNotifier.leader_changed",
                "self._plan_all(iter(list(self._machine.transactions.callbacks.table.rows)))",
                "pass",
            ),
        ),
        within=10,
        focus=TOLD,
    ),
)
