"""Tests of a node's configuration, startup and shutdown."""
