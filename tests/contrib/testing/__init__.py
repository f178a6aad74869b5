"""`raftcoord.testing` together with other plugins for pytest."""
