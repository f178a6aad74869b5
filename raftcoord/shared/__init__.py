"""Rules and helpers that several layers use. They import only `raftcoord.errors` and each other.

- `arguments`, `inputs`, `network`: durations, names, files and addresses as people write them.
- `cluster_name`, `kinds`, `results`, `saga_hooks`, `saga_keys`, `slot_periods`: what clients and
  nodes must agree on.
- `coroutines`, `incremental`: code that runs without an event loop, or in steps beside one.
- `file_versions`: the detection of renewed certificate files.
- `resolver`, `system`: lookups of host names, and the differences between operating systems.
"""
