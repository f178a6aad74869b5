"""etcd's gRPC protocol. Each message becomes a request for a route of `routes.etcd`.

- `connection`, `stream`: HTTP/2, and the messages of one call.
- `limits`: the concurrent calls of a connection.
- `call_queue`: the calls that wait to start, which keepalives pass.
- `services`, `calls`: the methods, and the routes that serve them.
- `watches`: many watches on one stream.
- `messages`: the definitions and the encoding of the messages.

These modules import the packages of the extra `grpc`.

Source: gRPC over HTTP2 (doc/PROTOCOL-HTTP2.md in github.com/grpc/grpc).
"""
