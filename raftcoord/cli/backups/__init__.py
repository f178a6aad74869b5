"""Safeguards of `raftcoord snapshot` and `raftcoord recover`.

- `files`: pipes, links and `-` in place of a backup's file.
- `pruning`: which old backups a save deletes.
- `hazards`: what an operator must know before starting a restored cluster.
"""
