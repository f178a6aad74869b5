"""Founding a successor cluster from a machine's state, as a restore does."""

from raftcoord.machine import Machine
from raftcoord.machine.successor import Successor


def successor_of(machine: Machine, name: str = "former") -> Machine:
    successor, made = Successor(), Machine()
    successor.restore(machine.pack())
    made.restore(successor.found_cluster(name))
    assert made.applied == successor.applied
    return made
