"""`Database.lock`: one fenced transaction under a lock.

- `blocks`: the course of a block, from the acquire to the release.
- `managers`: the objects that the `with` statement gets.
- `atomic`: the block inside a transaction of Django.
- `nesting`: refuses a block inside another.
- `losses`: reports a known loss of the lock.
- `sessions`: ends a SQLAlchemy session's own transaction after the block.
"""

from raftcoord.contrib.sql.locks.blocks import block

__all__ = ["block"]
