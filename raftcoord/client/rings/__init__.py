"""Consistent-hash rings, shared by the blocking and asyncio clients.

- `cache`: the local copy that serves lookups.
- `membership`: joining a ring, and handing off key ranges.
"""
