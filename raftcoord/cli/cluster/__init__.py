"""`raftcoord cluster`, `status` and `budget`: the state of the nodes, and their membership."""
