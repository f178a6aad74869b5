"""Tests of locks, rings, transactions and the other resources."""
