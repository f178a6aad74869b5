"""Locks, semaphores, elections and run-once slots.

- `locks`, `multi_locks`: commands and reads; `options` and `errors` support them.
- `scheduler`, `grants`, `queue`: holders, waiters, and the order of grants.
- `deadlocks`: cycle detection.
- `elections`, `once`: leader elections and run-once slots.
- `events`: their events for watchers.
"""
