"""psycopg, psycopg2 and asyncpg. `base` has the operations, which are the same SQL for each."""
