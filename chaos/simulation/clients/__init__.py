"""Simulated clients.

- `agents`: runs the workloads and records the history.
- `connections`, `streams`: client connections for each protocol.
- `direct`: a protocol that reaches the server's handlers without HTTP.
- `library`: the public `AsyncClient` on the virtual loop.
"""
