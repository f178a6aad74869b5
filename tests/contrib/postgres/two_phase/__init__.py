"""Two-phase commit on PostgreSQL servers with their own settings, pools and copies."""
