"""Checkers for rings, their partitions and their handoff."""
