"""Shared by the checkers: response parsing and reasoning about clocks, lifetimes and order."""
