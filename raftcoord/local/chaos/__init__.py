"""The `chaos` command, which tests a user's program under faults.

- `run`: the steps of a run, and its verdict.
- `schedule`, `faults`: the order of the faults, and their execution.
- `leases`: what the program holds in the cluster.
- `copies`, `process_tree`: the program's processes.
"""
