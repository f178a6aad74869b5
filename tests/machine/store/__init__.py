"""Tests of tables, snapshots, the change feed and restores."""
