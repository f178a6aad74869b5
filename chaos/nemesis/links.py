"""The rules for the links between nodes, whichever mechanism enforces them."""

from __future__ import annotations

import itertools
from abc import ABC, abstractmethod
from collections.abc import Iterable

from msgspec import Struct

Pair = tuple[str, str]


class Rule(Struct, frozen=True):
    """Treatment of traffic from `source` to `target`, whichever side dialled.

    Args:
        hold: deliver nothing until the rule is removed.
        delay: added latency in seconds.
        jitter: maximum additional random latency in seconds.
        rate: bytes per second that each connection delivers; 0 for no limit.
        loss: fraction of chunks that are lost and retransmitted; later data waits, as in TCP.
        reset: fraction of chunks that reset the connection.
        storm: seconds between resets of all connections of the pair; 0 disables this.
    """

    source: str
    target: str
    hold: bool = False
    delay: float = 0.0
    jitter: float = 0.0
    rate: float = 0.0
    loss: float = 0.0
    reset: float = 0.0
    storm: float = 0.0


class Links(ABC):
    """Control over the links between nodes. All methods may raise ClusterError or OSError."""

    def __init__(self, nodes: Iterable[str]) -> None:
        self.nodes = tuple(nodes)
        self._rules_by_owner: dict[object, tuple[Rule, ...]] = {}

    def pairs(self, *nodes: str) -> list[Pair]:
        """Return the directed links that touch these nodes, or all links if none are given."""
        both = itertools.permutations(self.nodes, 2)
        return [pair for pair in both if not nodes or set(pair) & set(nodes)]

    def apply_rules(self, owner: object, rules: Iterable[Rule]) -> None:
        """Replace the owner's rules. Rules of different owners add up."""
        self._rules_by_owner[owner] = tuple(rules)
        self._enforce([rule for own in self._rules_by_owner.values() for rule in own])

    def heal(self, owner: object) -> None:
        """Remove the owner's rules."""
        self.apply_rules(owner, ())
        del self._rules_by_owner[owner]

    @abstractmethod
    def start(self) -> None:
        """Set up the links, before the nodes start."""

    @abstractmethod
    def stop(self) -> None:
        """Remove the links; safe without `start`."""

    @abstractmethod
    def _enforce(self, rules: list[Rule]) -> None:
        """Replace all rules. A link may have several."""
