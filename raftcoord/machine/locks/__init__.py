"""Locks, semaphores, elections and run-once slots.

- `locks`, `multi_locks`: commands and reads; `options` and `errors` support them.
- `scheduler`, `grants`, `queue`: holders, waiters, and the order of grants.
- `deadlocks`: cycle detection.
- `credentials`: each waiter's credential, so that its wait ends with it.
- `restored`: the locks that a restore or a recovery keeps closed.
- `elections`, `once`: leader elections and run-once slots.
- `events`: their events for watchers.

To add a lock option:

1. Add the field, last and with a default, to `AcquireLock` and `AcquireLocks` in `commands.locks`.
   Pass it on in `AcquireLocks.single`, or multi-locks skip its validation.
2. Name it in a `Change` for both `lock.acquire` and `lock.acquire-all`, under the newest feature
   level in `commands.versions`.
3. Validate it in `options.parse_options`. Do not add it to that module's `LockOptions`, or to
   `Grant` or `Waiter`: they are released records.
4. If it must outlast the command, store it in two new tables, with rows only for commands that set
   it. Delete a row only if it exists.
   - By token in `grants`: written in `Grants.create`, deleted in `Grants.end`.
   - By sequence number in `queue`: written in `Queues.append`, deleted in `Queues.remove`.
     `LockScheduler._admit` and `_admit_all` must read the row before they remove the waiter, and
     pass it to the grant.
   - Pass the value through `LockScheduler.grant_now` and `enqueue`, from their callers in `locks`
     and `multi_locks`.
5. Add it to `_Acquire` and `acquire` in `server.routes.locks` and `server.routes.multi_locks`.
6. To show it in a read, add it to `HolderView` and `Grants.view` in `grants`, `_holder` in
   `server.routes.locks`, and `Holder` in `results`. Events and the `lock-held` error do not show
   it.
7. Add it to `LockOptions` in `client.options`, and a duration also to `_DURATIONS`.
8. To show it on the client's `Grant`:
   - Store it in `HeldLock` in `client.locks.registry`, and add a property to `BaseGrant` in
     `client.locks.grants`.
   - Pass it to `HeldLock` in `Acquire._granted` in `client.locks.acquire`, and in
     `FastAcquire._end` in `client.locks.fast_path`.
   - If the cluster determines the value, return it in `Granted` and `AllGranted`: the replies in
     `commands.locks`, the bodies in `server.schemas.locks`, and `_granted` in both modules of
     step 5. Replies are stored, so a command without the option must get the same bytes as before.
9. Test it in `tests/machine/stories/` for one lock and for several, each with and without a wait.
   Document it in docs/reference/locks.md.
"""
