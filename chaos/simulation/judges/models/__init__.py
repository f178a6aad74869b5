"""Reference models of the state machine: sessions, locks, rings, transactions and access.

Each model reads the commands of `AppliedLog` and checks the real machine's replies and events.
"""
