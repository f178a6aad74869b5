"""PostgreSQL's operations for `raftcoord.contrib.sql`.

- `drivers`: psycopg, psycopg2 and asyncpg.
- `sessions`: the operations of steps, the outbox and fences, which are the same SQL for each.
- `preparing`, `parts`, `branches`: two-phase commit, by `PREPARE TRANSACTION`.
- `keys`: the rows that make such a transaction safe to repeat.
- `timeouts`: a transaction's timeout as a limit on its statements.
- `blockers`: the prepared part behind which a statement has timed out.
- `records`, `relay`: recovery of the outbox and of old steps.
- `schema`: the tables.
- `copies`: which parts belong to a database, and which to a copy of it.
"""

from raftcoord.contrib.postgres.schema import SETUP

__all__ = ["SETUP"]
