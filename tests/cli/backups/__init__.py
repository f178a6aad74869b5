"""Tests of the safeguards around backups and restores."""
