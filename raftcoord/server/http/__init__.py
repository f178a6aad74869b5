"""The HTTP layer: connections, and the three ways in which a request can arrive.

- `server` accepts connections and serves ordinary requests through aiohttp.
- `fast_path` serves the most frequent lock requests directly from the received bytes.
- `stream` serves many concurrent requests on one WebSocket.

All three pass their requests to `dispatch`. `connection`, `heads`, `origins` and `tls_listener`
support them.
"""
