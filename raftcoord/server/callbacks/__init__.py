"""HTTP callbacks with which the leader notifies participants of a transaction's decision.

- `notifier`: schedules, signs and retries the callbacks.
- `sender`: the HTTP client, and the IP addresses it may connect to.
- `urls`: URL validation and the operator's allow list.
"""
