"""Tests of tables, snapshots, the change feed and forks."""
