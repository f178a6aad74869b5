"""psycopg, psycopg2 and asyncpg.

- `psycopg3`, `psycopg2`, `asyncpg`: one driver each.
- `recovering`: recovery through psycopg2 and the asynchronous drivers.
"""
