"""Integration with the Python process. Nothing here knows the cluster's API.

- `background`: the client's thread and event loop.
- `clock`: the clock that measures leases.
- `exits`: release at process exit and on signals.
- `logs`: escaping of names in log records.
- `forks`: detection of forked children.
- `jitter`: random delays and orders.
- `callables`: checks for user-supplied functions.
- `stacks`: the job that a pool's thread is running, and how a function has ended.
- `blocks`: whether a `with` block is still open.
- `handles`: base class of objects that cannot leave their process.
"""
