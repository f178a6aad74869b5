"""The command that sets the memory budget; see `machine.budget`."""

from collections.abc import Iterable
from typing import ClassVar, Literal

from msgspec import field

from raftcoord.commands.base import Command, Need, Reply

Limited = Literal[
    "memory", "idempotency", "slots", "transactions", "locks", "sessions", "rings", "keys"
]
"""Names of the limits: "memory" for the whole state, and one for each feature."""


class SetBudget(Command, frozen=True, tag="budget.set"):
    """Command to change limits. It deletes nothing, even if the state exceeds a new limit.

    Args:
        limits: name → bytes. 0 removes the limit, and None selects its default.
        shrink: whether the oldest finished transactions shrink when their space is nearly used
            up; None keeps the setting.

    Errors: malformed.
    """

    essential: ClassVar[bool] = True
    limits: dict[Limited, int | None] = field(default_factory=dict)
    shrink: bool | None = None

    def needs(self) -> Iterable[Need]:
        return (Need("admin", "cluster"),)


class BudgetSet(Reply, frozen=True, tag="budget.done"):
    """The settings after the command. `limits` omits the names that have no limit."""

    limits: dict[Limited, int]
    shrink: bool
