"""Two-phase commit, sagas, TCC and reliable messages.

- `transactions`, `reads`, `errors`: commands and reads.
- `reports`, `attempts`: failed attempts, and the history of all.
- `runs`: claims and steps of the runs of a `Saga`.
- `listing`, `views`: transactions as shown to callers.
- `steps`, `options`: the order of requests to participants, and their options.
- `callbacks`, `failures`: delivery state of those requests, and of participants without a URL.
- `records`, `table`, `progress`, `owners`: stored records and their indexes.
- `finished`: the packed form of finished transactions, and shrinking.
- `dtm`, `dtm_plan`: the commands and branches of dtm's clients.
- `events`: their events for watchers.
- `guards`: conditions for a commit.
"""
