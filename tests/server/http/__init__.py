"""Tests of the HTTP server, the fast path and the stream."""
