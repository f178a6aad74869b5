"""Process faults: killing, pausing, restarting and wiping nodes, killing and pausing clients."""

from __future__ import annotations

from chaos.nemesis.fault import Fault


class _Kill(Fault):
    """SIGKILL, followed by a restart from the data on disk."""

    disables_node = True
    durations = ((0.05, 1.0),)
    events = ("kill", "start")

    def start(self) -> None:
        self.nodes = self.victims()
        self.at = self.context.nodes.kill(*self.nodes)

    def stop(self) -> None:
        self.context.nodes.start(*self.nodes)

    def victims(self) -> tuple[str, ...]:
        """Return the nodes to kill."""
        raise AssertionError


class KillLeader(_Kill):
    name = "kill-leader"
    role = "leader"
    description = "SIGKILL to the leader, then restart"

    def victims(self) -> tuple[str, ...]:
        return (self.leader(),)


class KillFollower(_Kill):
    name = "kill-follower"
    role = "follower"
    description = "SIGKILL to a follower, then restart"

    def victims(self) -> tuple[str, ...]:
        return (self.follower(),)


class KillAll(_Kill):
    name = "kill-all"
    role = "all"
    description = "SIGKILL to all nodes at once, then restart"

    def victims(self) -> tuple[str, ...]:
        """Return all nodes, once there is a leader."""
        self.leader()
        return self.context.nodes.ids


class RollingRestart(Fault):
    """Clean restart of each node in turn, waiting for the previous one to be ready."""

    name = "rolling-restart"
    description = "every node stopped cleanly and started, one by one"
    disables_node = exclusive = True
    durations = ((0.0, 0.3),)

    def start(self) -> None:
        """Restart the followers first, as an operator would; the timeout applies per node."""
        leader = self.leader()
        others = [node for node in self.context.nodes.ids if node != leader]
        self.random.shuffle(others)
        self.nodes = (*others, leader)
        for node in self.nodes:
            self.context.nodes.stop(node)
            self.context.nodes.start(node)
            self.context.until_ready(node)

    def stop(self) -> None:
        """Do nothing: all nodes are running again."""


class WipedNode(Fault):
    """Loss of a node's data. The node rejoins as documented: empty, as a learner."""

    name = "wiped-node"
    description = "a node killed and its data removed; it rejoins empty, and votes again"
    disables_node = exclusive = True
    durations = ((0.1, 1.0),)

    def start(self) -> None:
        node = self.leader() if self.random.random() < 0.3 else self.follower()
        self.nodes = (node,)
        self.at = self.context.nodes.kill(node)
        self.context.nodes.wipe(node)

    def stop(self) -> None:
        """Start the node with --join and wait until it is a voter."""
        (node,) = self.nodes
        self.context.leader()
        self.context.nodes.start(node)
        self.context.wait(
            lambda: self.context.nodes.note_joined(node), f"{node} did not become a voter again"
        )
