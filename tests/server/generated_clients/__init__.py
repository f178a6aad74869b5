"""Clients that are generated from /openapi.json."""
