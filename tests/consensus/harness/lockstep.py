"""A cluster of real `Raft` instances in which the test controls time, messages and syncs.

`tick` gives members a turn, and `deliver` delivers the messages of one link in order. Syncs finish
immediately unless the member's lane is held. Real journals run on simulated disks.

`cut` silences a connection without notice, like a failed machine or cable. `close` and `kill`
notify both sides, like a crashed process.
"""

from collections import defaultdict, deque
from collections.abc import Callable
from typing import Any

from chaos.simulation.runtime.disk import SimDisk
from raftcoord.consensus.messages import Message
from raftcoord.consensus.raft.core import CONFIGURATION, LEADER, NO_OP, stamp
from raftcoord.consensus.raft.pending import Outcome
from raftcoord.consensus.raft.raft import Raft
from raftcoord.consensus.rules.membership import Configuration, Member, encode_configuration
from raftcoord.consensus.settings import CoreSettings
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.snapshots import Snapshots
from raftcoord.consensus.transport.peers import PeerNode
from tests.consensus.harness.fakes import FakeTransport, Host, Link, Log, StepEnvironment, Stopped
from tests.consensus.harness.journal_world import NothingKept

__all__ = ["Log", "Stopped", "World", "acknowledged", "kinds"]

CLUSTER = "lockstep"
JOURNAL, SNAPSHOTS = "data/journal", "data/snapshots"


def acknowledged(outcomes: list[Outcome]) -> list[str]:
    """Return the payloads of the applied proposals."""
    return [outcome.reply.decode() for outcome in outcomes if outcome.kind == "applied"]


def kinds(outcomes: list[Outcome]) -> list[str]:
    """Return the kind of each outcome."""
    return [outcome.kind for outcome in outcomes]


class RunningMember:
    """One running member."""

    def __init__(self, world: "World", name: str, disk: SimDisk) -> None:
        self.world, self.name, self.disk = world, name, disk
        self.environment = StepEnvironment(world, disk)
        self.machine: Any = world.machine()
        self.host = Host()
        self.wire = FakeTransport(world, name)
        self.journal = Journal.open(
            self.environment, JOURNAL, cluster=CLUSTER, node=name, segment_bytes=world.segment
        )
        self.snapshots = Snapshots(self.environment, SNAPSHOTS, cluster=CLUSTER)
        self.raft = Raft(
            name,
            journal=self.journal,
            snapshots=self.snapshots,
            transport=self.wire,
            machine=self.machine,
            environment=self.environment,
            host=self.host,
            settings=world.settings,
        )
        self._job_out = False

    def turn(self) -> None:
        """Run one turn, as the driver does."""
        self.raft.tick()
        self.sync()

    def sync(self) -> None:
        """Start a sync if one is needed and none is running."""
        if self._job_out or not self.journal.dirty:
            return
        job = self.journal.next_job()
        if job is not None:
            self._job_out = True
            self.environment.run(job, self._synced)

    def _synced(self, _: Any, error: BaseException | None) -> None:
        self._job_out = False
        self.journal.job_done(error)
        self.raft.replication.synced()
        self.sync()


class World:
    """Members, links and a manual clock.

    Args:
        names: the members, one letter each.
        voters: the initial configuration; all members by default.
        core: fields of `CoreSettings`.
    """

    def __init__(
        self,
        names: str = "ABC",
        *,
        voters: str | None = None,
        segment: int = 1 << 16,
        machine: Callable[[], Any] = Log,
        **core: Any,
    ) -> None:
        self.now = 1000.0
        self.chance: Callable[[], float] = lambda: 0.5  # tests start elections explicitly
        self.segment = segment
        self.machine = machine
        self.settings = CoreSettings(**core)
        self.links: dict[tuple[str, str], deque[Message]] = defaultdict(deque)
        self.ends: dict[tuple[str, str], Link] = {}
        self.cuts: set[tuple[str, str]] = set()
        self.congested: set[tuple[str, str]] = set()
        self.members: dict[str, RunningMember] = {}
        self.disks: dict[str, SimDisk] = {}
        self.first = Configuration(
            {name: Member(f"{name}:1", f"{name}:2") for name in voters or names}
        )
        for name in names:
            self.create(name)
            self.start(name)

    # Members.

    def create(self, name: str, *, incarnation: int = 0) -> None:
        """Create a data folder: for a joining node if `incarnation` is set, else a founder's."""
        disk = self.disks[name] = SimDisk()
        environment = StepEnvironment(self, disk)
        base = [(NO_OP, 0, 0)]
        if not incarnation:
            base.append((stamp(CONFIGURATION, 0, encode_configuration(self.first)), 1, 0))
        Journal.create(
            environment,
            JOURNAL,
            cluster=CLUSTER,
            node=name,
            incarnation=incarnation,
            base=base,
            commit=base[-1][1],
            segment_bytes=self.segment,
        )

    def start(self, name: str) -> RunningMember:
        """Start a member on its disk and connect it, except over cut links."""
        self.members[name] = RunningMember(self, name, self.disks[name])
        for other in sorted(self.members):
            if other != name and (name, other) not in self.cuts:
                self._link(name, other)
        return self.members[name]

    def join(self, name: str, incarnation: int) -> RunningMember:
        """Start a member with a new, empty folder, discarding any old one."""
        if name in self.members:
            self.kill(name)
        self.create(name, incarnation=incarnation)
        return self.start(name)

    def kill(self, name: str, *, power: bool = False) -> None:
        """Simulate SIGKILL or a worst-case power cut, and close the member's connections."""
        del self.members[name]
        self.disks[name].crash(NothingKept(), power=power)
        for other in list(self.disks):
            self._unlink(name, other)

    def restart(self, name: str, *, power: bool = False) -> RunningMember:
        """Kill a member and start it again."""
        self.kill(name, power=power)
        return self.start(name)

    def damage(self, name: str, payload: str) -> None:
        """Flip a bit of `payload` in the journal of a stopped member."""
        disk = self.disks[name]
        for file in reversed(disk.list(JOURNAL)):
            at = disk.content(f"{JOURNAL}/{file}").rfind(payload.encode())
            if at >= 0:
                disk.flip(f"{JOURNAL}/{file}", at)
                return
        raise AssertionError(f"{payload} is not in the journal of {name}")

    def __getitem__(self, name: str) -> Raft:
        return self.members[name].raft

    # Connections.

    def _link(self, a: str, b: str) -> None:
        for x, y in ((a, b), (b, a)):
            self.links[x, y].clear()
            self.cuts.discard((x, y))
            journal = self.members[y].journal
            features = self.members[y].raft.core.settings.features
            level = 1 if features is None else features.known
            founding = self.members[y].raft.identity.founding
            self.ends[x, y] = Link(y, journal.incarnation, journal.boot, level, founding)
        for x, y in ((a, b), (b, a)):
            self.members[x].wire._onNodeConnected(PeerNode(y))

    def _unlink(self, a: str, b: str) -> None:
        for x, y in ((a, b), (b, a)):
            self.links[x, y].clear()
            if self.ends.pop((x, y), None) is not None and x in self.members:
                self.members[x].wire._onNodeDisconnected(PeerNode(y))

    def connect(self, a: str, b: str) -> None:
        """Replace the connection between two members with a new one."""
        self._unlink(a, b)
        self._link(a, b)

    def close(self, a: str, b: str) -> None:
        """Close a connection and notify both sides."""
        self._unlink(a, b)

    def cut(self, a: str, b: str) -> None:
        """Silently drop messages in both directions."""
        for x, y in ((a, b), (b, a)):
            self.cuts.add((x, y))
            self.links[x, y].clear()

    def isolate(self, name: str) -> None:
        """Cut all links of a member."""
        for other in list(self.disks):
            if other != name:
                self.cut(name, other)

    def heal(self, name: str) -> None:
        """Reconnect a member with all others."""
        for other in sorted(self.members):
            if other != name:
                self.connect(name, other)

    def drop(self, a: str, *others: str) -> None:
        """Drop the messages in flight from `a` to `others`."""
        for b in others:
            self.links[a, b].clear()

    # Time and messages.

    def tick(self, *names: str, dt: float = 0.0) -> None:
        """Advance the clock, then give the members a turn."""
        self.now += dt
        for name in names or sorted(self.members):
            self.members[name].turn()

    def deliver(self, a: str, b: str, count: int | None = None) -> int:
        """Deliver messages from `a` to `b` in order and return their number."""
        queue, done = self.links[a, b], 0
        while queue and (count is None or done < count):
            done += 1
            self.inject(a, b, queue.popleft())
        return done

    def inject(self, a: str, b: str, message: Message) -> None:
        """Deliver an arbitrary message to `b` as if `a` had sent it."""
        if b in self.members:
            self.members[b].wire._onMessageReceived(PeerNode(a), message)
            self.members[b].sync()

    def in_flight(self, a: str, b: str) -> list[Message]:
        """Return the undelivered messages from `a` to `b`."""
        return list(self.links[a, b])

    def exchange(self, names: str | None = None, *, rounds: int = 3) -> None:
        """Alternate deliveries and turns among the members, without advancing the clock."""
        chosen = sorted(names or self.members)
        for _ in range(rounds):
            for a in chosen:
                for b in chosen:
                    if a != b:
                        self.deliver(a, b)
            self.tick(*chosen)

    def pump(self, names: str | None = None, *, rounds: int = 10, dt: float = 0.06) -> None:
        """Run the members as a healthy partition, advancing the clock each round."""
        for _ in range(rounds):
            self.tick(*sorted(names or self.members), dt=dt)
            self.exchange(names)

    def campaign(self, name: str) -> None:
        """Expire a member's election timer, late enough for the others to grant pre-votes."""
        self.now += self.settings.election_max + 0.01
        for other, member in self.members.items():
            if other != name:
                member.raft.core.reset_election_timer()
        self.members[name].raft.core.deadline = self.now
        self.tick(name)

    def elect(self, name: str, among: str | None = None) -> None:
        """Make a member the leader of a partition and commit its no-op."""
        self.campaign(name)
        self.exchange(among, rounds=6)
        assert self[name].core.role == LEADER, f"{name} was not elected"

    # Client operations and observations.

    def propose(self, name: str, *payloads: str) -> list[Outcome]:
        """Propose at a member. Return a list that collects the outcomes."""
        outcomes: list[Outcome] = []
        for payload in payloads:
            self[name].proposals.propose(payload.encode(), outcomes.append)
        self.tick(name)
        return outcomes

    def read(self, name: str) -> list[int | None]:
        """Start a read at a member. Return a list that collects the read index."""
        answers: list[int | None] = []
        self[name].reads.read(answers.append)
        self.tick(name)
        return answers

    def seen(self, name: str) -> list[str]:
        """Return the payloads that a member has applied."""
        return [payload.decode() for payload in self.members[name].machine.seen]

    def received(self, name: str) -> int:
        """Return the bytes that a member has of a snapshot in transfer; 0 if there is none."""
        receiver = self[name].snapshotter._receiver
        return 0 if receiver._marker is None else receiver._expected

    def is_installing(self, name: str) -> bool:
        """Return whether a member is loading a snapshot that it has received."""
        return self[name].snapshotter._installation is not None

    def terms(self, name: str) -> list[tuple[int, int]]:
        """Return (index, term) for each entry in a member's log."""
        return [(index, term) for _, index, term in self[name].core.log[:]]

    def holds(self, name: str, payload: str) -> bool:
        """Return whether a member's log contains this payload."""
        return any(command[9:] == payload.encode() for command, _, _ in self[name].core.log[:])

    @property
    def leaders(self) -> str:
        """Names of the members in the leader role, in any term."""
        return "".join(n for n in sorted(self.members) if self[n].core.role == LEADER)
