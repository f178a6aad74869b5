"""Network faults: partitions, delays, loss and connection resets."""

from __future__ import annotations

import time
from abc import abstractmethod

from chaos.nemesis.fault import Fault, Span
from chaos.nemesis.links import Links, Pair, Rule

CUT: tuple[Span, ...] = ((1.2, 2.5), (0.1, 0.8), (4.0, 7.0))
"""Durations: above an election timeout, below it, and beyond TCP timeouts and leases."""


class _Link(Fault):
    uses_links = True
    durations = CUT

    def start(self) -> None:
        self.links.apply_rules(self, self.rules())
        self.at = time.monotonic_ns()

    def stop(self) -> None:
        """Remove the rules, which delivers any held data."""
        self.links.heal(self)

    @property
    def links(self) -> Links:
        assert self.context.links is not None, "the run does not control the network"
        return self.context.links

    @abstractmethod
    def rules(self) -> list[Rule]:
        """Return the rules to apply, and set `nodes`."""


class _Partition(_Link):
    """A cut of some of the links that touch the victims; by default, of all of them."""

    disables_node = True

    def rules(self) -> list[Rule]:
        self.nodes = self.victims()
        return [Rule(*pair, hold=True) for pair in self.links.pairs(*self.nodes) if self.cuts(pair)]

    def cuts(self, link: Pair) -> bool:
        """Return whether to cut this directed link."""
        source, target = link
        return (source in self.nodes) != (target in self.nodes)


class IsolateLeader(_Partition):
    """Partition between the leader and all other nodes."""

    name = "isolate-leader"
    description = "no link between the leader and the others"


class IsolateFollower(_Partition):
    """Partition of one follower, which cannot win an election and requests one on its return."""

    name = "isolate-follower"
    description = "no link between a follower and the others"
    target = "follower"


class Halves(_Partition):
    """Partition into two random groups of nearly equal size."""

    name = "halves"
    description = "partition into two random groups"

    def victims(self) -> tuple[str, ...]:
        nodes = list(self.links.nodes)
        self.random.shuffle(nodes)
        return tuple(sorted(nodes[: len(nodes) // 2]))


class CutPair(_Partition):
    """Cut between the leader and one follower; the other nodes reach both."""

    name = "cut-pair"
    description = "no link between the leader and one follower; the others reach both"
    disables_node = False

    def victims(self) -> tuple[str, ...]:
        return (self.context.leader(), self.follower())

    def cuts(self, link: Pair) -> bool:
        return set(link) == set(self.nodes)


class MuteLeader(_Partition):
    """One-way partition that blocks the leader's outgoing messages."""

    name = "mute-leader"
    description = "one-way cut: nothing that the leader sends arrives"

    def cuts(self, link: Pair) -> bool:
        return link[0] in self.nodes


class DeafLeader(_Partition):
    """One-way partition that blocks the leader's incoming messages."""

    name = "deaf-leader"
    description = "one-way cut: nothing arrives at the leader"

    def cuts(self, link: Pair) -> bool:
        return link[1] in self.nodes


class SlowLinks(_Link):
    """Added latency on all links or on those of one node."""

    name = "slow-links"
    description = "5 to 150 ms more on all links or one node's, with jitter"
    needs_proxy = True
    durations = ((1.0, 2.0), (3.0, 8.0))

    def rules(self) -> list[Rule]:
        delay = self.random.uniform(0.005, 0.15)
        hit = [self.random.choice(self.links.nodes)] if self.random.random() < 0.5 else []
        self.nodes = tuple(hit or self.links.nodes)
        self.detail = f"{delay * 1000:.0f} ms"
        return [Rule(*pair, delay=delay, jitter=delay) for pair in self.links.pairs(*hit)]


class LossyLinks(_Link):
    """Loss with retransmission and occasional resets, at a different rate on each link."""

    name = "lossy-links"
    description = "data lost and retransmitted after 0.2 s or more; occasional resets"
    needs_proxy = True
    durations = ((1.0, 2.0), (3.0, 8.0))

    def rules(self) -> list[Rule]:
        self.nodes = self.links.nodes
        rules = []
        for pair in self.links.pairs():
            loss, reset = self.random.uniform(0.0, 0.1), self.random.uniform(0.0, 0.01)
            rules.append(Rule(*pair, loss=loss, reset=reset))
        return rules


class ReconnectStorm(_Link):
    """Repeated resets of all peer connections."""

    name = "reconnect-storm"
    description = "all connections between the nodes reset every 30 to 300 ms"
    needs_proxy = True
    durations = ((1.0, 2.0), (2.0, 5.0))

    def rules(self) -> list[Rule]:
        """Return one rule per pair, since a reset affects both directions."""
        self.nodes = self.links.nodes
        every = self.random.uniform(0.03, 0.3)
        self.detail = f"every {every * 1000:.0f} ms"
        pairs = [pair for pair in self.links.pairs() if pair[0] < pair[1]]
        return [Rule(*pair, storm=every) for pair in pairs]


NETWORK: tuple[type[Fault], ...] = (
    IsolateLeader,
    IsolateFollower,
    Halves,
    CutPair,
    MuteLeader,
    DeafLeader,
    SlowLinks,
    LossyLinks,
    ReconnectStorm,
)
