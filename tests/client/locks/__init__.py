"""Tests of `raftcoord.client.locks`."""
