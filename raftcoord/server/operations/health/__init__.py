"""The checks behind /v1/cluster.

- `checks`: the problems of the cluster, as this node sees them.
- `backlog`: owed handoffs, failing callbacks and the backup's age, for problems and metrics.
- `capacity`: how long the memory budget lasts, and when to warn.
- `memory_limit`: whether the budget fits into the memory that the system allows.
- `relays`: the relays that workers report as failing.
- `sagas`: the runs of a `Saga` whose step hangs, or that no worker takes.
- `shares`: the identities that hold their whole share of a limit.
"""
