"""`Poller`: a function that is called again and again for each key, by one worker at a time.

The ring has a fixed number of partitions, and each key belongs to one by its hash. Each worker
lists the keys for itself, so there is no shared list that a stale or failed listing could damage.

- `poller`: the public class.
- `rounds`: the argument of a round, what `db=` must offer, and the check of the keys.
- `worker`: the loop of `work`, which starts the listings and the rounds.
- `schedule`: which key is next, and when a partition may move.
- `probation`: the search for a key that kills its worker.
- `suspects`: what the workers tell each other for that search.
- `member`: the worker's place in the ring, and the status that it publishes there.
"""
