"""Commands of `raftcoord` that work with databases."""
