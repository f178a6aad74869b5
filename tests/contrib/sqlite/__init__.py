"""What is special about SQLite. `tests.contrib.sql` has the common cases."""
