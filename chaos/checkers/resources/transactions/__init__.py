"""Checkers for transactions, including those of the simple protocol."""
