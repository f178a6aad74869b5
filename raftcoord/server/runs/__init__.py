"""The runs of `Saga`s, as one node schedules them. A worker only claims, calls and reports.

- `schedule`: which functions of a run are next, and when. No other file computes that.
- `notes`: when each run last advanced, which the replicated state lacks.
- `due_runs`: chooses the run for a claim, and lets claims wait for one.
- `queue`: the runs of one saga, in the order in which they become due.
- `lanes`: which due run goes first, and which ones a full cluster holds back.
- `watchlist`: the runs that health must examine.
- `names`: the keys of runs and the names of their locks.

Nothing here is replicated. The gateway feeds this package with the events of each entry, and
`routes.transactions.runs` serves it to workers. `machine.transactions.runs` has the commands.
"""
