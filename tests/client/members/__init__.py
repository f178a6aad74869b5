"""Ring members: serving keys, ending, and sharing a name."""
