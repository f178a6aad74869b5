"""Tests of `raftcoord.simple`."""
