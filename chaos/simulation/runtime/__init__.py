"""The simulated operating system.

- `loop`, `timeline`, `hosts`: an asyncio event loop with virtual time and killable hosts.
- `network`, `links`, `endpoint`: TCP and its faults.
- `disk`, `inodes`: a file system that loses unsynced writes.
- `environment`: the clock, disk and randomness of one server process.
- `determinism`: patches that keep real time and randomness out of a run.
"""
