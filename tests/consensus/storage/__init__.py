"""Tests of the journal, snapshot files and disks."""
