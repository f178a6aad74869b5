"""The layer between request handlers and consensus.

- `gateway`: `Gateway`, the entry point. Every command goes through its `send`.
- `pending_commands`, `in_flight`, `outcomes`: commands from request id to outcome, with retries.
- `keepalives`: merges the keepalives of many sessions.
- `group_commit`: when to propose the next batch.
- `waiters`, `decision_waiters`: requests that wait for a lock or a transaction's decision.
- `early_rejection`: rejects acquires on held locks without a log entry.
- `remaining`: the time that a lease has left when the response is sent.
- `handoff_ages`: how long ring members have owed a handoff.
- `sent_claims`: releases the run of a claim whose caller has disconnected.
- `read_batcher`: linearizable and stale reads.
- `watches`: subscriptions to the change feed, to keys and to rings.
- `request_ids`: client-supplied request ids and trace contexts.

A "turn" is one run of consensus on the event loop; requests that arrive between two turns are sent
together.
"""
