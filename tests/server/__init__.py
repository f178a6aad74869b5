"""Tests of the server, mostly over HTTP with a real state machine and a scripted node."""
