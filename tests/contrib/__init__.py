"""Tests of `raftcoord.contrib`."""
