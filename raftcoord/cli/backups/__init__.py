"""`raftcoord snapshot` and `raftcoord recover`, and their safeguards.

- `snapshots`, `recovery`: the commands.
- `files`: pipes, links and `-` in place of a backup's file.
- `sources`: which cluster a backup comes from.
- `pruning`: which old backups a save deletes.
- `replacing`: which backups a save sets aside instead of overwriting them.
- `hazards`: what an operator must know before starting a restored cluster.
"""
