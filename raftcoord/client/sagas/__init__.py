"""The participant's side of sagas, TCC and reliable messages.

- `messages`: verifies and parses the leader's requests to a participant.
- `steps`: `Saga`, a list of Python functions.
- `functions`: a step with its undo, and what `db=` must offer.
- `worker`: begins runs, and finds those that are due.
- `attempts`: continues one run under its lock.
- `calls`: one call of a function, inside `around` and its time limits.
- `unfinished`: the runs that a worker knows of.
- `backoff`: the delay before a failed one runs again.
- `refusals`: lets a barrier abort a step, whatever the step returns.
- `adapters`: lets the worker use either client.
- `django_requests`: closes Django's connections after a worker's run.
"""
