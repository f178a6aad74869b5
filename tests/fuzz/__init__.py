"""Fuzzing of every input that a node parses.

`python3 -m tests.fuzz --minutes 10` runs each target for that long. The default tests run each
briefly.
"""
