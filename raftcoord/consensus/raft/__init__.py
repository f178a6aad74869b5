"""The stateful side of Raft. `raft.Raft` holds these components:

- `core`: shared state (term, role, log, configuration) and the binding to PySyncObj.
- `elections`: campaigns and votes.
- `replication`: appends and commits, with `deferral`, and one `progress` record per follower.
- `reads`: linearizable reads.
- `proposals`: commands from submission to outcome, with `pending` and `keepalive_batcher`.
- `snapshotter`: snapshots and log compaction, with `snapshot_transfer`.
- `surveys`: questions about the other members' connections.

`interfaces` defines the protocols that the components call.
"""
