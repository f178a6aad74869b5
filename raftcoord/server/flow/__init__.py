"""Flow control: what a node does with more work than it can do.

A node has one thread. A keepalive needs about six turns of its event loop, and followers campaign
after 0.4 s without a heartbeat. So **a turn stays short, and excess work waits where it costs
nothing and where urgent work can pass it.** A request meets the limits in this order:

| step                       | mechanism                 | per turn                  | about |
|----------------------------|---------------------------|---------------------------|-------|
| its connection is accepted | `connections.listener`    | 64                        | 30 ms |
| ... with TLS               | `handshakes`              | a quarter of the turn     | 30 ms |
| it is parsed               | `turn_queue`              | 512 reads, or rejections  | 50 ms |
| ... on a stream            | `turn_queue`              | 512 small requests        | 10 ms |
| ... on gRPC                | `pacing`                  | four budgets              | 20 ms |
| it starts, or is rejected  | `start_queue`             | 64 start                  | 30 ms |
| its caller's rate counts   | `quotas`                  |                           |       |
| it holds a place           | `shared_limit`            |                           |       |
| it does long work          | `pacing`                  |                           |  5 ms |
| its command is applied     | `consensus.timing`        |                           | 30 ms |
| watches read the change    | `pacing`, events and keys |                           | 10 ms |
| callbacks are sent         | `turn_queue`              | 32                        | 10 ms |
| its connection is closed   | `turn_queue`              | 256                       | 30 ms |

The times are estimates for a slow core. They add up to 0.2 s, half of the time until an
election. Each row has its own instance, so that a keepalive never waits behind a list.

Parsing knows no priority. It is much faster than starting, so a lasting backlog forms only in the
start queue, which requests with `Route.priority` pass. The exception is a crowd that neither waits
nor backs off; all other input passes its retries, and the requests of its callers that have left.

If requests arrive faster than a node can even reject them, keepalives wait with them to be parsed.
Callers that give up and reconnect then fill the listener's backlog, and the kernel drops further
connections, including those of holders.
"""
