"""The compared rings, the sizes of a run, and the measured quantities."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, NamedTuple

PARTITIONS, CLASSIC, TUNED = "1,024 partitions", "classic, 128 points", "classic, 1,024 points"
UHASHRING: Final = "uhashring"
SETTINGS: Final[dict[str, dict[str, Any]]] = {
    PARTITIONS: {"partitions": 1_024},
    CLASSIC: {"virtual_nodes": 128},
    TUNED: {"virtual_nodes": 1_024},
}
"""The settings of each of our rings. uhashring has its defaults."""

EXCESS = "fullest over emptiest member, %"
MOVED = "keys that a join moves, %"
NEEDLESS = "keys that it moves to other members, %"
LOOKUPS = "local lookups/s"
BUDGET = "budget with handoff, MB"
JOIN = "join with handoff, ms"
STALL = "longest stall in a mass expiry, ms"
ELECTIONS = "elections in a mass expiry"
QUANTITIES: Final = (EXCESS, MOVED, NEEDLESS, LOOKUPS, BUDGET, JOIN, STALL, ELECTIONS)


class Value(NamedTuple):
    """One sample of a quantity. A ring's samples come in the order of the rounds."""

    quantity: str
    ring: str
    value: float


@dataclass(frozen=True)
class Sizes:
    """The sizes of a run.

    Attributes:
        rounds: samples of each quantity, except for the budget and the expiry.
        placed: members whose shares are compared.
        members: members for the lookups, the budget and the join.
        keys: keys in one pass of lookups.
        expiring: members that expire together.
        expiring_rings: the rings in which they do. With 1,024 points, a ring has at most 128.
        ttl: seconds that their sessions last, which must suffice for all to join.
    """

    rounds: int = 9
    placed: int = 20
    members: int = 100
    keys: int = 20_000
    expiring: int = 1_000
    expiring_rings: tuple[str, ...] = (PARTITIONS, CLASSIC)
    ttl: float = 60.0


FULL: Final = Sizes()
TINY: Final = Sizes(
    rounds=2, placed=3, members=3, keys=200, expiring=5, expiring_rings=(PARTITIONS,), ttl=2.0
)
