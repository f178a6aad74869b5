"""Locks and elections, shared by the blocking and asyncio clients.

- `grants`: base classes of the public locks and grants.
- `fast_path`: acquire and release in a single request.
- `locker`, `release`: acquire and release with retries.
- `sweeper`: cleanup after lost responses and failed releases.
- `registry`, `owners`: the locks held by each thread, pool job or task, and its name.
- `holds`, `orphans`: the caller of each acquire, and the release of locks whose caller is gone.
- `waits`: interruption of waiting acquires.
- `elections`: election values and run-once slots.
"""
