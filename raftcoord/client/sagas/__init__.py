"""The participant's side of sagas, TCC and reliable messages.

- `messages`: verifies and parses the leader's requests to a participant.
- `steps`: `Saga`, a list of Python functions.
- `worker`: runs and recovers those functions.
- `adapters`: lets the worker use either client.
"""
