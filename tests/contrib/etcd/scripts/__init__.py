"""Checks that run in the clients' environments, which lack raftcoord's dependencies."""
