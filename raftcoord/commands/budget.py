"""The command that sets the memory budget; see `machine.budget`."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, ClassVar, Final, Literal

from msgspec import field

from raftcoord.commands import refusals
from raftcoord.commands.base import Command, Need, Reply
from raftcoord.shared import kinds
from raftcoord.shared.kinds import LIMITS


class BudgetBounds:
    """Limits on the memory budget, in the units of `bounds`."""

    MEMORY_LIMITS: Final = {
        name: limit.default for name, limit in kinds.LIMITS.items() if limit.default
    }
    """Default budget and limits of features. They replace `IDEMPOTENCY_KEYS`, `IDEMPOTENCY_BYTES`,
    `SLOTS` and `TRACKED_BYTES` from level 4 on."""
    MEMORY_LIMIT_MIN: Final = 1 << 20
    MEMORY_LIMIT_MAX: Final = 1 << 40


if TYPE_CHECKING:
    Limited = str
else:
    Limited = Literal[tuple(LIMITS)]  # so that a node rejects the name of a later level's limit


class SetBudget(Command, frozen=True, tag="budget.set"):
    """Command to change limits. It deletes no record, even if the state exceeds a new limit.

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


def _out_of_memory(fields: refusals.Fields) -> str:
    feature, name, owner = fields["field"], fields["name"], fields["owner"]
    what = "idempotency keys" if feature == "idempotency" else feature
    size = f"{fields['limit'] / (1 << 20):,.0f} MiB"
    limit = f"the memory budget of {size}" if name == "memory" else f"their limit of {size}"
    if fields["reason"] == "memory":
        cause = f"there is no space for more {what} within {limit}"
    elif owner and name == "memory":
        cause = f"there is no space for more {what}: {owner} has used up its share of {limit}"
    else:
        whose = f" of {owner}" if owner else ""
        cause = f"the {what}{whose} have used up their share of {limit}"
    return (
        f"{cause}; nothing was changed; retry when some have ended, or raise the limit with"
        f" `raftcoord budget set --{name} SIZE`"
    )


_SENTENCES: refusals.Sentences = {
    "limit-reached:memory": _out_of_memory,
    "limit-reached:share": _out_of_memory,
    "malformed:memory-limit": "{field} must be 1 MiB to 1 TiB, or 0 for no limit",
}
refusals.explain(_SENTENCES)
