"""Response bodies for the memory budget. All sizes are bytes."""

from typing import TypedDict

from raftcoord.server.schemas.cluster import HealthReport


class LargestOwner(TypedDict):
    """An identity, slot name or ring, and the memory that it uses.

    Attributes:
        name: empty for callers without an identity, and null if the caller may not see it.
        used: the bytes that it uses.
    """

    name: str | None
    used: int


class FeatureUsage(TypedDict):
    """Memory use of one feature.

    Attributes:
        used: the bytes that it uses.
        rows: the number of its records.
        limit: its own limit in bytes; null if there is none.
        free: the bytes left under both its limit and the budget; null if there is neither.
        largest: the owner that uses the most of it.
        seconds_left: the estimated time until rejections can begin; null without steady growth.
        low: whether the operator should act.
    """

    name: str
    used: int
    rows: int
    limit: int | None
    free: int | None
    largest: LargestOwner | None
    seconds_left: float | None
    low: bool


class HistoryUsage(TypedDict):
    """Memory use of the history of keys, which does not count against the budget.

    Attributes:
        used: the bytes that it uses.
        limit: the bytes beyond which it discards the oldest values; null if there is no limit.
    """

    used: int
    limit: int | None


class Budget(HealthReport):
    """The memory budget and its use, with the problems of /v1/cluster that concern it.

    Attributes:
        enforced: always true.
        memory: the budget in bytes; null if there is none.
        used: the bytes that the whole state uses.
        shrink: whether the oldest finished transactions lose their details when space is short.
        identities: the ten that use the most in all features together, largest first. It is empty
            without access control.
    """

    enforced: bool
    memory: int | None
    used: int
    shrink: bool
    features: list[FeatureUsage]
    identities: list[LargestOwner]
    history: HistoryUsage


class ExceededLimit(TypedDict):
    """A limit that is below the present use.

    Attributes:
        limit: the limit in bytes.
        used: the bytes in use.
    """

    name: str
    limit: int
    used: int


class BudgetChanged(TypedDict):
    """The settings after a change.

    Attributes:
        limits: each limit in bytes; null where there is none.
        shrink: whether the oldest finished transactions lose their details when space is short.
        exceeded: the limits that the state already exceeds.
    """

    limits: dict[str, int | None]
    shrink: bool
    exceeded: list[ExceededLimit]
