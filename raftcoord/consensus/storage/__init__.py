"""A node's files.

- `journal` is the write-ahead log. `records` and `segments` define its format, `contents` its
  state in memory, `writer` and `preallocation` the write path, `recovery` and `opening` the start.
- `snapshots` manages the snapshot folder, and `snapshot_file` defines the format.
- `verification` finds damage while the node runs, and `replacement` writes the journal anew.
- `folders` creates folders durably, and notices when a running node's are deleted or replaced.
- `marks` lets a starting node recognize a copy of a running node's journal, or a shortened one.
"""
