"""Raft for any state machine, built on the core of PySyncObj. Start reading at `node.Node`.

- `node`, `settings`, `status`: the public interface and the asyncio driver.
- `rules`: the rules of Raft as pure functions.
- `raft`: the components that apply the rules, and the binding to PySyncObj.
- `storage`: journal and snapshot files.
- `transport`, `messages`, `addresses`: communication between members.
- `bootstrap`: a node's initial data, backups and disaster recovery.
- `environment`: clock, disk, randomness and threads, which the simulation replaces.
- `slowness`, `stall_log`, `timing`: diagnostics.

docs/internals/consensus.md explains the design, and `raft` lists the defects of PySyncObj that it
avoids. A section number without a source, such as §5.3, refers to the Raft paper.
"""
