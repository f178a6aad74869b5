"""Sagas, TCC and reliable messages.

- `messages`: verifies and parses the leader's requests to a participant.
"""
