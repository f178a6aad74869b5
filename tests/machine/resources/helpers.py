"""Machines for tests of the memory budget and of sagas, and a reference walk around a ring."""

from hashlib import md5
from itertools import count
from typing import Any

from raftcoord import commands as c
from raftcoord.commands.cluster import RaiseLevel
from raftcoord.errors import LimitReached, RaftcoordError
from raftcoord.machine import Applied
from raftcoord.machine.transactions.views import TransactionView
from tests.machine.helpers import Driver, check_indexes

MIB = 1 << 20
HOUR = 3_600_000
META = {"text": "x" * 3_000}


class Cluster(Driver):
    """A new cluster at the highest level."""

    def __init__(self, **limits: Any) -> None:
        super().__init__()
        self._names = count()
        self.do(c.FoundCluster(0))
        self.do(c.RaiseLevel(c.BUDGETED))
        self.call(c.SetBudget(limits))

    def call(self, command, identity="", key=None):
        seq, version = self.machine.applied + 1, c.LEVELS.version(command, self.machine.level)
        keyed = key and c.keyed(key, command)
        envelope = c.Envelope("n1", 1, seq, seq, identity, command, version, keyed)
        return self.apply(c.encode(envelope)).reply

    def claim(self, name, meta=META, key=None):
        return self.call(c.ClaimSlot(name, str(next(self._names)), "a", HOUR, meta), key=key)

    def lock(self, identity="", meta=META):
        name = f"lock-{next(self._names)}"
        return self.call(c.AcquireLock(name, "a", ttl=HOUR, meta=meta), identity)

    def fill(self, add):
        """Call `add` until it is rejected. Return the replies before, and the error."""
        replies = []
        while not isinstance(reply := add(), RaftcoordError):
            replies.append(reply)
            assert len(replies) < 20_000
        assert isinstance(reply, LimitReached)
        return replies, reply

    def exhaust(self):
        """Hold more than the budget, as after an operator has lowered it."""
        self.call(c.SetBudget({"memory": 0}))
        while self.machine.budget.used < MIB:
            self.claim("ballast")
        self.call(c.SetBudget({"memory": MIB}))


def walked(members: dict[str, float], virtual_nodes: int, key: str) -> list[str]:
    """Return all members clockwise from a key, comparing points as hex and ids as bytes."""
    entries = sorted(
        (md5(f"{member}{number}".encode()).hexdigest(), member.encode())
        for member, weight in members.items()
        for number in range(max(1, int(virtual_nodes * weight + 0.5)))
    )
    at = md5(key.encode()).hexdigest()
    walk = [entry for entry in entries if entry[0] >= at] + entries
    return list(dict.fromkeys(member.decode() for _, member in walk))


URL = "http://service.example/"
NAMES = ("a", "b", "c")
UNAVAILABLE = c.AttemptReport(503, "try later")


class Sagas(Driver):
    """Machine at the newest feature level that checks its indexes after each command."""

    def __init__(self, level: int = c.LEVELS.highest) -> None:
        super().__init__()
        self.send(RaiseLevel(level))

    def send(self, command: c.AnyCommand) -> Applied:
        seq, version = self.machine.applied + 1, c.LEVELS.version(command, self.machine.level)
        applied = self.apply(c.encode(c.Envelope("n1", 1, seq, seq, "", command, version)))
        assert not self.machine.alarms, applied
        check_indexes(self.machine)
        return applied

    def begin(self, called: tuple[str, ...] = NAMES, ask: Any = "in_order", **options: Any) -> Any:
        urls, chosen = dict.fromkeys(called, URL), c.CallbackOptions(**options)
        return self.do(
            c.BeginTransaction(NAMES, 60_000, "auto", callbacks=urls, ask=ask, options=chosen)
        )

    def vote(self, name: str, vote: c.Vote = "commit", **fields: Any) -> Any:
        return self.do(c.VoteTransaction(1, {name: vote}, **fields))

    def fail(self, name: str, attempts: int, *, voting: bool) -> None:
        note = c.CallbackNote(1, name, attempts, 1_000, "failed", voting, (UNAVAILABLE,))
        self.do(c.NoteCallbacks((note,)))

    def view(self, number: int = 1) -> TransactionView:
        return self.machine.transactions.get(number)

    def active(self) -> list[str]:
        return self.machine.transactions.active(1)
