"""Benchmarks of raftcoord beside other systems. Imports nothing, so that the bootstrap runs
first."""
