"""The kinds of resources and the limits of the memory budget.

The commands, the routes and the command line derive their lists from here. This module imports only
the standard library, so that the command line starts quickly. The names are replicated state: a new
one needs a new feature level.
"""

from typing import Final, Literal, NamedTuple

Kind = Literal[
    "locks",
    "elections",
    "once",
    "keys",
    "rings",
    "transactions",
    "sessions",
    "cluster",
    "backups",
    "*",
]
"""What a rule of access control applies to."""


class Limit(NamedTuple):
    """A limit of the memory budget.

    Attributes:
        meaning: its description in /openapi.json and in `raftcoord budget set --help`.
        default: bytes, once the cluster has a budget; 0 for no fixed default.
    """

    meaning: str
    default: int = 0


LIMITS: Final = {
    "memory": Limit("The budget for the whole replicated state.", 1 << 30),
    "idempotency": Limit("The limit for idempotency keys and their responses.", 512 << 20),
    "slots": Limit("The limit for slots.", 512 << 20),
    "transactions": Limit("The limit for transactions, sagas and messages.", 768 << 20),
    "locks": Limit("The limit for locks, elections and their waiters."),
    "sessions": Limit("The limit for sessions."),
    "rings": Limit("The limit for rings."),
    "keys": Limit("The limit for keys and their values.", 256 << 20),
    "history": Limit(
        "The size of the history of keys, which is outside the budget. By default it is an eighth"
        " of the budget, from 4 to 32 MiB."
    ),
}
"""By name: "memory" for the whole state, a feature's name for its tables, and "history"."""
