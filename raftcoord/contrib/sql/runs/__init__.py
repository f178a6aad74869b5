"""The row of each run of a `Saga` with `db=`. Its lock decides every race of that run.

- `table`: the row's columns, and their SQL.
"""
