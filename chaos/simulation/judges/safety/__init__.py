"""Judges of the consensus layer: leaders, logs, membership, durability, reads and time."""
