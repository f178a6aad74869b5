"""Consistent-hash rings, shared by the blocking and asyncio clients.

- `cache`: the local copy that serves lookups.
- `membership`: the life cycle of a member.
- `assignments`, `records`: reads and writes of a member's state in the cluster.
- `subscription`: the updates that `cache` and `assignments` receive.
- `handover`: the order of a member's callbacks and blocks.
- `serving`: the ranges that a member may serve, and its open blocks.
- `tasks`: one task for each of a member's partitions.
- `ranges`: intervals of ring positions.
"""
