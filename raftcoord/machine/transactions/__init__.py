"""Two-phase commit, sagas, TCC and reliable messages.

- `transactions`, `errors`: commands and reads.
- `listing`, `views`: transactions as shown to callers.
- `steps`: the order of requests in sagas and TCC.
- `progress`: their results, and the limit on memory.
- `records`, `table`: stored records and their indexes.
- `dtm`, `dtm_plan`: the commands and ordering rules for dtm's clients.
- `events`: their events for watchers.
- `guards`: conditions for a commit.
- `callbacks`: delivery state of requests to participants.
"""
