"""Nodes that are forked from a process which has already imported the server.

A node spends most of its start on imports, and the tests start hundreds of nodes. A fork of the
test's own process would inherit its threads and patches, and the fork server of `multiprocessing`
exists only once per process. But forks share a hash seed, and nodes with one seed would hide a
state that depends on the order of a set. So each node name has its own fork server.

- `server`: the program that forks.
- `client`: starts the fork servers, and controls a forked node.
- `supervisor`: `cluster up` or `local chaos` with forked nodes.

A forked node gets its arguments, folder and environment only after its imports, and keeps its hash
seed across restarts. It is no child of the process that requested it, and `ps` does not show its
arguments. Tests of starting, stopping, installing, memory and other platforms therefore pass
`forks=False`. Forking needs Linux; elsewhere, all nodes start as usual.
"""
