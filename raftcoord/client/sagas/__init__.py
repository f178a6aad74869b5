"""The participant's side of sagas, TCC and reliable messages.

- `messages`: verifies and parses the leader's requests to a participant.
- `steps`: `Saga`, a list of Python functions.
- `functions`: a step with its undo, and what `db=` must offer.
- `worker`: the calls of a `Saga`, and the loop of `work`.
- `beginning`: begins a run.
- `dispatch`: waits at the cluster for due runs.
- `unfinished`: lists the runs instead, for an older cluster and for `once=True`.
- `jobs`: the thread or task of each run.
- `run_locks`, `claims`: a run's lock and votes, without and with claims.
- `attempts`: continues one run under its lock.
- `calls`: one call of a function, inside `around` and its time limits.
- `backoff`: the delay before a failed one runs again.
- `refusals`: lets a barrier abort a step, whatever the step returns.
- `adapters`: lets the worker use either client.
- `django_requests`: closes Django's connections after a worker's run.
"""
