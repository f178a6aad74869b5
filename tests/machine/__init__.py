"""Tests of the state machine, its commands and errors, and the hash ring."""
