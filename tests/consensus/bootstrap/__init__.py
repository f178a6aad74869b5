"""Tests of backups and disaster recovery."""
