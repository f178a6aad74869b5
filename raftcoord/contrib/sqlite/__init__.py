"""The operations of SQLite for `raftcoord.contrib.sql`, which has the public functions.

- `drivers`: sqlite3 and aiosqlite.
- `sessions`: transactions on a connection.
- `schema`: the tables.
"""
