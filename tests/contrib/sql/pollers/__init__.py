"""Tests of `db=` of a `Poller`."""
