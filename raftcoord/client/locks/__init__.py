"""Locks and elections, shared by the blocking and asyncio clients.

An *owner* is a thread, a pool's job or a task. One acquire by an owner passes through these states:

1. **Claiming** (`locker`). It takes the *claim* on its locks: a local mutex, so that only one call
   at a time sends requests for an owner and a lock. It first waits until the sweeper has cleaned up
   after the owner's earlier calls. If the owner already has the lock, it adds a hold and is *held*.
2. **Queued** (`locker`). It waits for *admission* to the client's window of concurrent calls.
   Nothing has been sent, so a cancellation only frees the claim.
3. **Asking** (`acquire`). It attaches to a *lease*, the client's view of one session, and sends
   requests until one is granted. A lost response, a failed node and an ended session all lead to
   another request. Campaigns and several locks need an idempotency key for that, the next of a
   *lane* (`transport.retries`). A rejection ends the acquire; any other end leaves it *in doubt*.
4. **Held** (`registry`). The claim is free. The cluster's grant is one `HeldLock`, with a `Hold`
   for each reentrant acquire; the program gets a `Grant`, its handle of one hold. The lock is
   *lost* when its lease ends, its `max_hold` expires, or an operator releases it.
5. **Releasing** (`release`). The end of the last hold takes the claim again, and sends releases
   until the cluster confirms one. If that fails, the lock is *in doubt*.
6. **In doubt** (`sweeper`). No caller is left, but the cluster may have a grant or a wait. The
   sweeper takes the claim over, and withdraws both in the background. A node may still execute a
   delayed request afterwards, so the sweeper looks again for half a minute.

Other modules:

- `fast_path`: states 1 to 3, and 5, in a single request without a task or a timer.
- `unconfirmed`: state 5 without a caller or a claim, for `wait_for_release=False`.
- `grants`: base classes of the public locks and grants.
- `owners`: the name of each owner.
- `askers`: the task for which a helper task acquires or releases.
- `holds`, `orphans`: the caller of each acquire, and the release of locks whose caller is gone.
- `closing`: the wait of `close` for the blocks of other threads and tasks.
- `waits`: `Lock.cancel`, which ends states 1 to 3 from another thread.
- `elections`: election values, the rule of `Election.run`, and `once`.
"""
