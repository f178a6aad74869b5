"""In-memory storage of the state machine.

- `tables`, `rows`, `sorted_keys`: records, savepoints, the digest and sorted listings.
- `accounts`, `payers`: the memory that rows are charged, and the identities that pay for it.
- `deadlines`, `expiries`: timers, and timers that many rows share.
- `feed`, `alarms`: recent events and recent bugs.
- `snapshot`: the whole state as bytes.

To charge a new table to the memory budget:

1. Give it an `accounts.Cost`; without one, it counts as `other`, with 200 bytes per row. Calibrate
   the cost with a case in `tests/machine/store/test_accounts.py`. Let it name the identity that
   pays, and add a row to `tests/server/test_shared_limits.py`.
2. Mark the commands that delete its rows `essential`, so that they work at the limit.
3. For a limit and an alert of its own, add the feature to `LIMITS` in `raftcoord.shared.kinds`,
   and as `feature.NAME` to the console's texts.
"""
