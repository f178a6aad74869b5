"""Tests of the barrier and the outbox in PostgreSQL."""
