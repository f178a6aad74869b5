"""Safeguards of `raftcoord snapshot` and `raftcoord recover`.

- `pruning`: which old backups a save deletes.
- `hazards`: what an operator must know before starting a restored cluster.
"""
