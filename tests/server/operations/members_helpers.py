"""A fake node with a scripted status, behind the membership routes."""

from dataclasses import replace
from typing import Any

from raftcoord.consensus.raft.pending import Done, Outcome
from raftcoord.consensus.status import NodeStatus, PeerStatus
from raftcoord.server.operations.leader.members import Members
from tests.server.harness import Harness


def member(**changes: Any) -> PeerStatus:
    """Return a healthy voter as the leader sees it."""
    return replace(PeerStatus(True, True, "p:1", "h:1", 9, 0, 1, False, True), **changes)


def status(**changes: Any) -> NodeStatus:
    """Return the status of n1 as the leader of n2 and n3."""
    healthy = NodeStatus(
        id="n1",
        cluster="test",
        role="leader",
        leader="n1",
        leader_http="h:1",
        term=3,
        revision=9,
        commit=9,
        last=9,
        ready=True,
        full=False,
        time=0,
        level=1,
        known=1,
        peers={"n2": member(), "n3": member()},
        counters={},
        own=member(),
    )
    return replace(healthy, **changes)


class FakeNode:
    """Fake node with a scripted status and scripted outcomes."""

    def __init__(self, known: NodeStatus) -> None:
        self.known = known
        self.outcome = Outcome("applied", 12, revision=12)
        self.moves = True
        self.removed: list[str] = []
        self.next_leader: str | None = ""
        """The next leader; "" for the requested one."""

    def status(self) -> NodeStatus:
        return self.known

    def remove(self, name: str, done: Done) -> None:
        self.removed.append(name)
        done(self.outcome)

    def transfer(self, target: str | None, done: Any) -> None:
        if self.moves:
            leader = target or "n3" if self.next_leader == "" else self.next_leader
            self.known = replace(self.known, role="follower", leader=leader, term=4)
        done(self.moves)


def fake_cluster(server: Harness, **changes: Any) -> FakeNode:
    """Connect the membership routes to a fake node with this status."""
    node = FakeNode(status(**changes))
    object.__setattr__(server.context, "members", Members(node, server.gateway))
    return node
