"""Tests of `raftcoord.client`."""
