"""`raftcoord tx`: the command, its lists, and what it says about the runs of sagas."""
