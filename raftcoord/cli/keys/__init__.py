"""`raftcoord key`: the command, and the conversion of its values."""
