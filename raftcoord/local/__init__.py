"""A cluster on one machine, behind `raftcoord local` and a clone's `python3 -m cluster`.

- `interface`: the commands and their flags, from which both programs build their parsers.
- `commands`: the implementation of each command.
- `chaos`: the command that tests a user's program under faults.
- `supervision`: the process that starts, watches and restarts the nodes.
- `data`: the data folder.
- `http`, `errors`: the HTTP client and the error type of these commands.

Nodes are child processes, and all that this package knows about them comes over HTTP. It imports
only the standard library, because a clone prints its help before any package is installed.
"""
