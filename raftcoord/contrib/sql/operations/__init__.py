"""What a database must supply.

- `driver`: one connection, with the operations of fences, steps and senders.
- `orm`: what a driver must tell the ORM that wraps its connection.
- `parts`: the operations of two-phase commit.
- `records`: recovery's operations on the outbox and on old steps.
- `portable`, `portable_records`: `driver` and `records` in the SQL that MySQL and SQLite share.
"""
