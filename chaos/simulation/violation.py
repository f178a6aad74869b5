"""The exception that ends a run when an invariant is violated."""


class Violation(Exception):
    """Raised when an invariant is violated.

    Args:
        judge: one of `JUDGES`, or the name of a history checker in `chaos.checkers`.
        text: one sentence that describes the violation.
    """

    def __init__(self, judge: str, text: str) -> None:
        super().__init__(f"{judge}: {text}")
        self.judge = judge
        self.text = text


JUDGES = (
    "election safety",
    "leader append-only",
    "log matching",
    "state machine safety",
    "durability",
    "reads",
    "one holder",
    "tokens",
    "leases",
    "decisions",
    "sagas",
    "key store",
    "applied once",
    "answers",
    "access",
    "bounds",
    "budget",
    "feature levels",
    "liveness",
    "progress",
    "overload",
    "client calls",
    "client holders",
    "client leases",
    "client leftovers",
    "client followers",
    "crash",
)
"""Invariants checked during a run. "crash" means that a node raised or exited unexpectedly."""
