"""`raftcoord ring`: the command, and its columns for partitions and pollers."""
