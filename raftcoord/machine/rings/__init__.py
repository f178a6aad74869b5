"""Hash rings.

- `rings`, `reads`, `records`: commands, queries and stored records.
- `history`, `points`: earlier versions, and the cache of computed points.
- `layouts`, `dealing`: the owners of a ring's partitions, and the rule that chooses them.
- `ranges`: lists of owned and moved ranges.
- `ownership`: the ranges that members gain and lose between two moments.
- `handoff`, `segments`: exclusive ownership of keys while members change.
"""
