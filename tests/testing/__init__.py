"""Tests of `raftcoord.testing`."""
