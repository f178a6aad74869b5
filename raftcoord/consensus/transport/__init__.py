"""Connections between members.

`transport.PeerTransport` keeps one `connection` per peer, established by `dialing`. A connection
runs optional `tls`, then the `handshake`, and then exchanges `frames`.
"""
