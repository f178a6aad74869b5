"""Connections, and the ways in which a request can arrive.

- `server` accepts connections and serves the requests that aiohttp has parsed.
- `reading` serves requests with a simple syntax (`heads`) directly from the received bytes.
- `stream` serves many concurrent requests on one WebSocket; `heartbeat` pings its client.
- `http2` hands a connection over to `server.grpc`.

All of them pass every request to `dispatch`. `listener`, `admission`, `connection` and `origins`
support them. `binding` has the private names of aiohttp.
"""
