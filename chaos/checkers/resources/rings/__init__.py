"""Checkers for rings and their handoff."""
