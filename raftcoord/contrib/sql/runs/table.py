"""The table of runs, `raftcoord.runs` or `raftcoord_runs`. Its columns are alike in each database.

- `id`: the run's whole key, as `stored_key` returns it.
- `origin`: the key of the outbox row that begins the run.
- `digest`: a hash of the run's `meta`.
- `uid`: that of the first run that a worker has presented; null until then.
- `state`, `place`, `deadline`: see `rules.Row`.
- `step`, `reason`, `error`, `signals`, `results`: the same, as JSON in ASCII.
- `began`, `at`: when the row was added, and last written.
- `ended`: when the run committed, or finished its undos; null until then. It is indexed.
- `lost`: when a relay found that nothing will continue the run, or null. It is indexed.

Times are seconds since 1970, by the database's clock.
"""


def stored_key(key: str) -> str:
    """Return the `id` of a run's row. It is ASCII, which fits the encoding of every database."""
    return key.encode("unicode_escape").decode()


def key_of(stored: str) -> str:
    """Return the key of the run whose row has this `id`."""
    return stored.encode().decode("unicode_escape")
