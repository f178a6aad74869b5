"""Tests of `Poller`."""
