"""Response bodies for the memory budget. All sizes are bytes."""

from typing import TypedDict


class LargestOwner(TypedDict):
    """The identity, slot name or ring that uses the most of a feature.

    `name` is empty for callers without an identity, and null if the caller may not see it.
    """

    name: str | None
    used: int


class FeatureUsage(TypedDict):
    """Memory use of one feature.

    `limit` is its own limit, and `free` the space left under both that and the budget; each is
    null if there is none. `seconds_left` estimates the time until rejections can begin; it is null
    without steady growth.
    """

    name: str
    used: int
    rows: int
    limit: int | None
    free: int | None
    largest: LargestOwner | None
    seconds_left: float | None
    low: bool


class Budget(TypedDict):
    """The memory budget and its use, in bytes.

    `memory` is the budget, or null if there is none. `enforced` is false below feature level 4,
    where fixed limits apply instead. `problems` and `warnings` are those of /v1/cluster that
    concern the budget.
    """

    enforced: bool
    memory: int | None
    used: int
    shrink: bool
    features: list[FeatureUsage]
    problems: list[str]
    warnings: list[str]


class ExceededLimit(TypedDict):
    """A limit that is below the present use."""

    name: str
    limit: int
    used: int


class BudgetChanged(TypedDict):
    """The limits in bytes, null where there is none, and those that the state already exceeds."""

    limits: dict[str, int | None]
    shrink: bool
    exceeded: list[ExceededLimit]
