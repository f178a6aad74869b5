"""The `chaos` command, which tests a user's program under faults.

- `run`: the steps of a run, and its verdict.
- `schedule`, `faults`: the order of the faults, and their execution.
- `catching`, `overtaking`: the two halves of the fault that freezes a holder.
- `families`: which kind of lease has its holder frozen next.
- `observer`, `leases`: the cluster's leader, and what the program holds there.
- `copies`, `process_tree`: the program's processes.
"""
