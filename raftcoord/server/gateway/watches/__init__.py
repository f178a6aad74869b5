"""This node's watches.

- `feed`, `keys`: subscriptions to the change feed and to keys.
- `cursors`: how both kinds wait and read.
- `shared_changes`: large changes of keys, encoded once for all their watchers.
- `publishers`: watches that are sent a state and then its changes, computed once for all.
"""
