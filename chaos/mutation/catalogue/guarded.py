"""Mutations of transaction guards and decision callbacks."""

from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

GUARDED = {"workloads": ("guarded",)}
TOLD = {"workloads": ("told",)}

MUTATIONS = (
    Mutation(
        "guards-not-judged",
        "transactions",
        "Guards are checked when a transaction begins, but not when it commits.",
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
        "A lock guard holds if the lock has any holder.",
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
        "A key-owner guard holds if the key has any owner.",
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
        "A participant can repeat its vote after rolling back.",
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
        "Any HTTP status from a callback counts as an acknowledgement.",
        (
            Edit(
                "server.saga_callbacks.messages:NativeDialect.verdict",
                "200 <= status < 300",
                "True",
            ),
        ),
        focus=TOLD,
    ),
    Mutation(
        "told-by-anybody",
        "callbacks",
        "Followers send decision callbacks too.",
        (
            Edit(
                "server.saga_callbacks.notifier:DecisionNotifier.leader_changed",
                "leads = self._opened and self._node.leads",
                "leads = self._opened",
            ),
        ),
        focus=TOLD,
    ),
    Mutation(
        "left-untold-by-the-next-leader",
        "callbacks",
        "A new leader does not send the callbacks that its predecessor left pending.",
        (
            Edit(
                "server.saga_callbacks.notifier:DecisionNotifier.leader_changed",
                "self._plan_all(iter(list(self._machine.transactions.callbacks.table.rows)))",
                "pass",
            ),
        ),
        within=10,
        focus=TOLD,
    ),
)
