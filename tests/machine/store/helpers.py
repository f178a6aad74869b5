"""Founding a successor cluster from a machine's state, as a restore does."""

from raftcoord.machine import Machine
from raftcoord.machine.successor import Successor


def successor_of(
    machine: Machine, name: str = "former", *, certain: Machine | None = None
) -> Machine:
    successor, before, made = Successor(), Successor(), Machine()
    successor.restore(machine.pack())
    before.restore((certain or machine).pack())
    made.restore(successor.found_cluster(name, None if certain is None else before))
    assert made.applied == successor.applied
    return made
