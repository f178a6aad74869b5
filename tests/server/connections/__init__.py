"""Tests of the HTTP server, its connections and the stream."""
