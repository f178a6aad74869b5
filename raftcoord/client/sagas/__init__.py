"""The participant's side of sagas, TCC and reliable messages.

- `messages`: verifies and parses the leader's requests to a participant.
- `steps`: `Saga`, a list of Python functions.
- `functions`: a step with its undo, and what `db=` must offer.
- `rows`: what a worker needs of a run's row in the application's database.
- `worker`: the calls of a `Saga` that begin, find and execute runs.
- `beginning`: begins a run.
- `dispatch`: waits at the cluster for due runs.
- `claims`: a run's lock, and the reports of its functions.
- `attempts`: calls the functions of one locked run, as the node names them.
- `row_calls`: calls a run's row before each of its functions.
- `second_undos`: which undos are repeated once their step has settled.
- `calls`: one call of a function, inside `around` and its time limits.
- `backoff`: the delay after a failure that could not be reported.
- `previous_release`: continues a run at a node of 0.8.0, which names no functions.
- `refusals`: lets a barrier abort a step, whatever the step returns.

The nodes schedule the runs; see `raftcoord.server.runs`.
"""
