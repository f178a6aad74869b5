"""The connections of the imitated clients in `idle_holders`.

- `nodes`: the choice of a node; start reading here.
- `stream`: one WebSocket.
- `tls`, `turns`: handshakes that do not make the generator late.
- `key_exchange`: the group that these handshakes use.
"""
