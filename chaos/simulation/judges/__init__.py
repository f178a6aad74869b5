"""Judges: invariant checkers that inspect the simulated nodes during a run.

Each judge follows the events of `chaos.simulation.observer` and raises `Violation` if the nodes
contradict its model. The checkers in `chaos.checkers`, by contrast, see only the client history,
after the run.

- `models`: the reference model of the state machine, which reads the applied log.
- `safety`: Raft's safety properties and other invariants of the consensus layer.
- `service`: liveness, resource bounds and the other guarantees of a node.
- `assembly`: creates and connects all judges.
"""

from chaos.simulation.judges.assembly import all_judges

__all__ = ["all_judges"]
