"""HTTP callbacks with which the leader runs sagas, TCC, reliable messages and two-phase commits.

In a saga, the participants vote in order. To run a step, the leader requests that participant's
vote; to undo it, the leader sends the decision `abort`. This package sends both kinds of request,
and retries them. The order of the steps is a rule of the state machine
(`raftcoord.machine.transactions.steps`).

- `notifier`: schedules and retries saga steps, undos and other callbacks.
- `requester`: makes one attempt, follows its redirects, and describes its outcome.
- `messages`: builds and signs a request, and interprets its response.
- `dtm`: requests and responses in dtm's format.
- `limits`: the adaptive limits on concurrent requests.
- `notes`: writes failed attempts to the replicated log, in batches.
- `outages`: logs the endpoints that fail.
- `sender`: the HTTP client, and the IP addresses it may connect to.
- `urls`: the operator's allow list, and the parts of a URL that a request needs.
"""
