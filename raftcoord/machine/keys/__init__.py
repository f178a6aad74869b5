"""Keys: an ordered store of small values.

- `records`: the rows of its tables.
- `keys`: the keys, their lifetimes, and the commit.
- `conditions`: the choice of the operations that a commit runs.
- `history`: the recent changes, for watches and for reads at an earlier version.
- `change_index`: the search for the changes of some keys in the history.
- `reads`: reads of many keys at one version, in steps.
"""
