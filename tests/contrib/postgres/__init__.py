"""What is special about PostgreSQL. `tests.contrib.sql` has the common cases."""
