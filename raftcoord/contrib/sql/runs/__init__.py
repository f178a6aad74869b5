"""The row of each run of a `Saga` with `db=`. Its lock decides every race of that run.

- `rules`: what each event does to a row, without SQL.
- `table`: the row's columns, and their SQL.
- `status`: what the application sees of a row.
- `workers`: a worker's operations, each in a transaction of its own.
- `audit`: the relay marks lost rows, and deletes old ones.
- `inspection`: what `tx status` and `tx backlog` show, and what `tx close` does.
"""
