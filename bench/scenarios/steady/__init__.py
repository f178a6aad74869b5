"""Steady production traffic on a full state, for `bench.soak`."""
