"""Two-phase commit.

- `transactions`, `errors`: commands and reads.
- `records`, `table`: stored records and their indexes.
- `guards`: conditions for a commit.
- `callbacks`: delivery state of decisions.
"""
