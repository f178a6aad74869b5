"""Communication with the cluster.

- `cluster`: requests and their retry loop.
- `nodes`: leader discovery and failover.
- `handshakes`: concurrent attempts to connect.
- `standby`, `quiet_socket`: an idle connection to a second node, for a failover.
- `departure`: the move away from a node that is stopping.
- `terms`: renewals in place of checks for a new leader.
- `stuck_requests`: the rescue of waits at a failed node.
- `deadlines`: the limit on the duration of a whole call.
- `window`: the bound on concurrent calls, and their queue.
- `watch_nodes`: the choice of a node for watches.
- `retries`: backoff, and which failures are worth a retry.
- `dialer`: connection setup for one node.
- `stream`, `http_connection`: requests over a WebSocket, and the plain HTTP fallback.
- `addresses`: node addresses and TLS files.
- `node_lists`: the ways in which a list of addresses may be written.
- `credentials`: the credential, and its replacement while the client runs.
"""
