"""Tests of `raftcoord.client.transport`."""
