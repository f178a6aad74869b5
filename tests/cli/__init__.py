"""Tests of the command line, mostly against an in-memory server."""
