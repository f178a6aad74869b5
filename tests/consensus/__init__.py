"""Tests of `raftcoord.consensus`. Shared fixtures are in `harness`."""
