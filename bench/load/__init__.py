"""Load generators, shared by all measured systems."""
