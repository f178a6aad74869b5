"""Integration with the Python process. Nothing here knows the cluster's API.

- `background`: the client's thread, and the jobs that other threads give it.
- `event_loop`: that thread's event loop.
- `threads`: new threads, and the error if Python starts none.
- `connector`: the source of sockets, and the order of a host name's addresses.
- `environment`: what the simulation replaces.
- `clock`: the clock that measures leases.
- `exits`: release at process exit and on signals.
- `logs`: escaping of names in log records.
- `forks`: detection of forked children.
- `imports`: imports that are safe in a process that forks.
- `waits`: waits that Ctrl-C interrupts on every system.
- `jitter`: random delays, orders and names.
- `callables`: checks for user-supplied functions.
- `interpreter`: all inspection of frames, opcodes and reference counts.
- `handles`: base class of objects that cannot leave their process.
"""
