"""Tests of the claims and steps of the runs of a `Saga`."""
