"""In-memory storage of the state machine.

- `tables`, `sorted_keys`: records, savepoints, the digest and sorted listings.
- `deadlines`: timers.
- `feed`, `alarms`: recent events and recent bugs.
- `snapshot`: the whole state as bytes.
"""
