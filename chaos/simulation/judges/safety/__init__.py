"""Judges of the consensus layer: elections, logs, membership, durability, reads and time.

`durable_journal` and `quorums` read the simulated disks for the durability and vote checks.
"""
