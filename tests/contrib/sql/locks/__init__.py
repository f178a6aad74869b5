"""Tests of `Database.lock`."""
