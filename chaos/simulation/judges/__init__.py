"""Judges: invariant checkers that inspect the simulated nodes during a run.

Each judge builds its own model from the events of `chaos.simulation.observer` and raises
`Violation` if the nodes contradict it. The checkers in `chaos.checkers`, by contrast, see only the
client history, after the run.

- `applied_log`: checks that all members apply the same entries, and feeds them to the models.
- `dedup`, `idempotency`: check that each request is executed once.
- `safety`: Raft's safety properties and other invariants of the consensus layer.
- `models`: reference models of the state machine.
- `service`: liveness, resource bounds and the other guarantees of a node.
- `assembly`: creates and connects all judges.
"""

from chaos.simulation.judges.assembly import all_judges

__all__ = ["all_judges"]
