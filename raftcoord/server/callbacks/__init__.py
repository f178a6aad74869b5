"""HTTP callbacks with which the leader requests votes and delivers decisions.

- `notifier`: schedules and retries the callbacks.
- `messages`: builds and signs a request, and interprets its response.
- `dtm`: requests and responses in dtm's format.
- `limits`: the limits on concurrent requests.
- `sender`: the HTTP client, and the IP addresses it may connect to.
- `urls`: URL validation and the operator's allow list.
"""
