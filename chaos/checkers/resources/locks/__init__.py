"""Checkers for locks, elections, run-once slots, shared locks and semaphores."""
