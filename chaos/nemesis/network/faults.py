"""Network faults: partitions, delays, loss and connection resets."""

from __future__ import annotations

import time

from chaos.nemesis.fault import Fault, Network, Rule, Span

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
    def links(self) -> Network:
        assert self.context.links is not None, "the run does not control the network"
        return self.context.links

    def rules(self) -> list[Rule]:
        """Return the rules to apply, and set `nodes`."""
        raise AssertionError

    def cut(self, pairs: list[tuple[str, str]]) -> list[Rule]:
        """Return rules that block these links."""
        return [Rule(source, target, hold=True) for source, target in pairs]


class IsolateLeader(_Link):
    """Partition between the leader and all other nodes."""

    name = "isolate-leader"
    description = "no link between the leader and the others"
    disables_node = True

    def rules(self) -> list[Rule]:
        self.nodes = (self.leader(),)
        return self.cut(self.links.pairs(*self.nodes))


class IsolateFollower(_Link):
    """Partition of one follower, which cannot win an election and requests one on its return."""

    name = "isolate-follower"
    description = "no link between a follower and the others"
    disables_node = True

    def rules(self) -> list[Rule]:
        self.nodes = (self.follower(),)
        return self.cut(self.links.pairs(*self.nodes))


class Halves(_Link):
    """Partition into two random groups of nearly equal size."""

    name = "halves"
    description = "partition into two random groups"
    disables_node = True

    def rules(self) -> list[Rule]:
        nodes = list(self.context.nodes.ids)
        self.random.shuffle(nodes)
        one = set(nodes[: len(nodes) // 2])
        self.nodes = tuple(sorted(one))
        pairs = [pair for pair in self.links.pairs() if (pair[0] in one) != (pair[1] in one)]
        return self.cut(pairs)


class CutPair(_Link):
    """Cut between the leader and one follower; the other nodes reach both."""

    name = "cut-pair"
    description = "no link between the leader and one follower; the others reach both"

    def rules(self) -> list[Rule]:
        leader, follower = self.leader(), self.follower()
        self.nodes = (leader, follower)
        return self.cut([(leader, follower), (follower, leader)])


class MuteLeader(_Link):
    """One-way partition that blocks the leader's outgoing messages."""

    name = "mute-leader"
    description = "one-way cut: nothing that the leader sends arrives"
    disables_node = True

    def rules(self) -> list[Rule]:
        leader = self.leader()
        self.nodes = (leader,)
        return self.cut([pair for pair in self.links.pairs(leader) if pair[0] == leader])


class DeafLeader(_Link):
    """One-way partition that blocks the leader's incoming messages."""

    name = "deaf-leader"
    description = "one-way cut: nothing arrives at the leader"
    disables_node = True

    def rules(self) -> list[Rule]:
        leader = self.leader()
        self.nodes = (leader,)
        return self.cut([pair for pair in self.links.pairs(leader) if pair[1] == leader])


class SlowLinks(_Link):
    """Added latency on all links or on those of one node."""

    name = "slow-links"
    description = "5 to 150 ms more on all links or one node's, with jitter"
    needs_proxy = True
    durations = ((1.0, 2.0), (3.0, 8.0))

    def rules(self) -> list[Rule]:
        delay = self.random.uniform(0.005, 0.15)
        hit = [self.random_node()] if self.random.random() < 0.5 else []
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
