"""Sagas whose steps write to PostgreSQL, beside workflows of DBOS: `python3 -m bench --orders`.

- `shop`: the table and the steps, which both systems share.
- `ours`, `theirs`: each system's worker, and the calls of its web server.
- `measure`: the servers and the rounds.
- `report`: the cases, and their table.
"""
