"""`raftcoord.contrib.sql`, with the same tests for PostgreSQL, MySQL, MariaDB and SQLite."""
