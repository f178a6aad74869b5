"""Founding a successor cluster from a machine's state, as a restore does."""

from typing import Any

from raftcoord import commands as c
from raftcoord.machine import Machine
from raftcoord.machine.successor import Successor
from tests.machine.helpers import Driver, check_indexes

SESSION_TTL = 20_000


def successor_of(machine: Machine, name: str = "former") -> Machine:
    successor, made = Successor(), Machine()
    successor.restore(machine.pack())
    made.restore(successor.found_cluster(name))
    assert made.applied == successor.applied
    return made


class Cluster(Driver):
    """A cluster with one session, whose identity is `holder`."""

    first_token = 1

    def __init__(self, level: int = c.LEVELS.highest) -> None:
        super().__init__()
        self.do(c.RaiseLevel(level))
        self.session = self.do(c.OpenSession(SESSION_TTL), "holder").id
        self._certain = Successor()

    def do(self, command: Any, identity: str = "") -> Any:
        seq, version = self.machine.applied + 1, c.LEVELS.version(command, self.machine.level)
        reply = self.apply(
            c.encode(c.Envelope("n1", 1, seq, seq, identity, command, version))
        ).reply
        assert not self.machine.alarms
        return reply

    def wait(self, milliseconds: int) -> None:
        self.time += milliseconds
        self.tick()

    def restore(self) -> None:
        self.continue_from(successor_of(self.machine))

    def stop_committing(self) -> None:
        self._certain.restore(self.machine.pack())
        self.machine = self._certain.for_uncommitted()

    def recover(self) -> None:
        assert isinstance(self.machine, Successor)
        made = Machine()
        made.restore(self.machine.found_cluster("former", self._certain))
        self.continue_from(made)

    def continue_from(self, machine: Machine) -> None:
        self.machine, self.time = machine, machine.clock
        self.do(c.FoundCluster(1, self.first_token))
        check_indexes(machine)
