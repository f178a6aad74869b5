"""Checkers for the rules of each resource that the linearizability search does not cover."""
