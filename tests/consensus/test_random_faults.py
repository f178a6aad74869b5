"""Random fault schedules with concurrent writes and reads.

Members are killed, partitioned, paused, damaged, wiped, added and removed. After the cluster has
healed, the clients' outcomes are checked against the applied state.
"""

from random import Random
from typing import NamedTuple

import pytest

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.pending import Outcome
from raftcoord.consensus.raft.raft import Raft
from raftcoord.consensus.rules.membership import Member
from raftcoord.errors import DataDamaged
from tests.consensus.harness.lockstep import JOURNAL, RunningMember, World
from tests.seeds import seeds


class Write(NamedTuple):
    """A write, with the process that proposed it and its outcomes."""

    member: RunningMember
    outcomes: list[Outcome]


class Read(NamedTuple):
    """A read, with its process, the highest index acknowledged before it, and its results."""

    member: RunningMember
    acknowledged: int
    answers: list[int | None]


class Storm:
    """Random schedule and its checker.

    Args:
        members: whether members are also wiped, damaged, added and removed.
    """

    def __init__(self, seed: int, *, members: bool) -> None:
        self.rng = Random(seed)
        self.members = members
        self.names = "ABCD" if members else "ABC"
        self.world = World(
            "ABC", segment=1 << 13, batch=200, window=3, trailing_entries=5, promote_within=10
        )
        self.world.chance = self.rng.random
        self.writes: dict[str, Write] = {}
        self.reads: list[Read] = []
        self.acknowledged = 0
        self.incarnation = 0
        if members:
            self.wipe("D")

    def run(self, steps: int) -> None:
        for _ in range(steps):
            a, b = self.rng.sample(self.names, 2)
            self.step(a, b, self.rng.random())

    def step(self, a: str, b: str, draw: float) -> None:
        """Run one random action, chosen by `draw`, on up to two members."""
        world, rng = self.world, self.rng
        up = sorted(world.members)
        if draw < 0.5:
            world.deliver(a, b, rng.randint(1, 8))
        elif draw < 0.83:
            world.tick(rng.choice(up), dt=rng.random() * 0.02)
        elif draw < 0.91:
            self.write(rng.choice(up))
        elif draw < 0.95:
            self.read(rng.choice(up))
        elif draw < 0.954:
            world.cut(a, b)
        elif draw < 0.975:
            if a in up and b in up:
                world.connect(a, b)
        elif draw < 0.981:
            world[rng.choice(up)].snapshotter.take_snapshot()
        elif draw < 0.984:
            world[rng.choice(up)].transfer(None, lambda moved: None)
        elif draw < 0.989 and self.members:
            self.change(a)
        elif draw < 0.993 and len(up) > 1:
            world.kill(rng.choice(up), power=rng.random() < 0.5)
        else:
            for name in sorted(set(self.names) - set(up)):
                world.start(name)

    def write(self, name: str) -> None:
        value = f"value-{len(self.writes)}"
        write = self.writes[value] = Write(self.world.members[name], [])

        def done(outcome: Outcome) -> None:
            write.outcomes.append(outcome)
            self.acknowledged = max(self.acknowledged, outcome.index)

        write.member.raft.proposals.propose(value.encode(), done)

    def read(self, name: str) -> None:
        read = Read(self.world.members[name], self.acknowledged, [])
        self.reads.append(read)

        def done(index: int | None) -> None:
            read.answers.append(index)
            if index is not None:
                assert read.acknowledged <= index <= read.member.raft.core.applied

        read.member.raft.reads.read(done)

    # Membership faults, one data folder at a time.

    def intact(self) -> bool:
        """Return whether A, B and C are all running, undamaged voters."""
        voters = [self.world[name] for name in self.world.members if name != "D"]
        return len(voters) == 3 and all(
            raft.core.is_voter() and not raft.core.log.abstains for raft in voters
        )

    def wipe(self, name: str) -> None:
        """Restart a member empty, with a new incarnation."""
        self.incarnation += 1
        self.world.join(name, self.incarnation)

    def corrupt(self, name: str) -> None:
        """Flip a bit near the journal's end. Wipe the member if it then fails to start."""
        disk = self.world.disks[name]
        self.world.kill(name)
        for file in reversed(disk.list(JOURNAL)):
            path = f"{JOURNAL}/{file}"
            end = len(disk.content(path).rstrip(b"\0"))
            if end:
                break
        disk.flip(path, max(end - self.rng.randint(1, 200), 0), self.rng.randrange(8))
        try:
            self.world.start(name)
        except DataDamaged:
            self.wipe(name)

    def change(self, name: str) -> None:
        """Wipe or damage a member if all others are intact, and add or remove D."""
        world = self.world
        if name != "D" and name in world.members and self.intact():
            if self.rng.random() < 0.3:
                self.wipe(name)
            else:
                self.corrupt(name)
        for leader in world.leaders:
            configuration = world[leader].core.history.current
            new = configuration.without("D")
            if "D" not in configuration.members and "D" in world.members:
                incarnation = world["D"].core.log.incarnation
                learner = Member("D:1", "D:2", incarnation, voter=False, promote=True)
                new = configuration.with_member("D", learner)
            world[leader].change_configuration(new, lambda outcome: None)
        self.send_joins()

    def send_joins(self) -> None:
        """Send the join requests that the driver of a wiped node repeats."""
        for name, member in self.world.members.items():
            mine = member.raft.core.history.current.members.get(name)
            incarnation = member.journal.incarnation
            if name != "D" and incarnation and (mine is None or mine.incarnation != incarnation):
                for leader in self.world.leaders:
                    term = member.raft.core.term
                    join = msg.Join(
                        term=term, incarnation=incarnation, peer=f"{name}:1", http=f"{name}:2"
                    )
                    self.world.inject(name, leader, join)

    # Healing and checking.

    def settle(self) -> None:
        """Start and reconnect all members, and wait until they converge."""
        world = self.world
        for name in self.names:
            if name not in world.members:
                world.start(name)
        for name in self.names:
            world.heal(name)
        for _ in range(600):
            world.pump(rounds=1, dt=0.02)
            self.send_joins()
            if len(world.leaders) == 1 and self.settled(world[world.leaders]):
                return
        raise AssertionError("they do not agree")

    def settled(self, leader: Raft) -> bool:
        """Return whether the leader's queue is empty and all members have applied its log."""
        members = leader.core.history.current.members
        ready = (
            leader.proposals.is_ready()
            and not leader.proposals.backlog()["queued"]
            and members.keys() >= set("ABC")
        )
        return ready and {self.world[n].core.applied for n in members} == {leader.core.last().index}

    def check(self) -> None:
        """Check the clients' outcomes against the applied state."""
        world = self.world
        seen = world.seen("A")
        members = world[world.leaders].core.history.current.members
        for name in members:
            assert world.seen(name) == seen
        assert len(seen) == len(set(seen)), "executed twice"
        # Clients of a crashed node get no outcome; those of a removed node may still be waiting.
        lives = {id(world.members[name]) for name in members}
        for value, write in self.writes.items():
            assert len(write.outcomes) == 1 or not (id(write.member) in lives or write.outcomes)
            for outcome in write.outcomes:
                assert outcome.kind != "applied" or value in seen, value
                assert outcome.kind != "refused" or value not in seen, value
        for read in self.reads:
            assert len(read.answers) == 1 or not (id(read.member) in lives or read.answers)


@pytest.mark.parametrize("members", [False, True])
@pytest.mark.parametrize("seed", seeds(30))
def test_every_request_gets_one_correct_outcome(seed: int, members: bool) -> None:
    storm = Storm(seed, members=members)
    storm.run(1500)
    storm.settle()
    storm.check()
