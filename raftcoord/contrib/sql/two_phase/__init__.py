"""The course of two-phase commit, for blocking and asynchronous connections.

- `whole`: a transaction whose parts are all in this process.
- `joined`: one part of a transaction that another process has begun.
- `stages`: what both share: the user's block, preparing, and applying the decision.
- `keys`: the rows that make a transaction safe to repeat.
- `failures`: which errors such a repeat can cure.
"""
