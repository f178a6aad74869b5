"""Tests of `raftcoord.client.runtime`."""
