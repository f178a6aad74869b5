"""The difference between etcd's JSON and gRPC protocols, as far as a handler sees it.

A handler takes and returns values in the form of the JSON mapping. It encodes only long lists
itself, item by item, so that it can pause in between.
"""

from collections.abc import Sequence
from typing import Any, Final

from msgspec import Raw

from raftcoord.server.handling.encoded import to_json
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Pieces

Body = dict[str, Any]


class Encoding:
    """The encoding of the JSON protocol. Each `kind` names a message in `server.grpc.messages`.

    Attributes:
        has_fragments: whether a watch may split a revision into several messages.
    """

    has_fragments = False

    def part(self, kind: str, value: Body) -> Any:
        """Encode a value ahead of the response that will contain it."""
        return Raw(to_json(value))

    def streamed(self, kind: str, value: Body, events: Sequence[bytearray] = ()) -> Pieces:
        """Encode a message of a stream.

        Args:
            events: joined results of `event`. They are not copied, because watchers share them.
        """
        data = bytearray(to_json({"result": value}))
        if not events:
            return Pieces([data])
        return Pieces([data[:-2] + b',"events":[', *events, bytearray(b"]}}")])

    def event(self, value: Body, *, is_first: bool) -> bytes:
        """Encode an event of a watch, so that it can be appended to the previous one."""
        return to_json(value) if is_first else b"," + to_json(value)


_JSON: Final = Encoding()


class GrpcRequest(Request, kw_only=True):
    """One message of a gRPC call. The value of its response is left unencoded.

    Attributes:
        requires_leader: the client wants an error instead of waiting at a node without a leader.
    """

    message: Body
    encoding: Encoding
    requires_leader: bool
    message_size: int = 0

    @property
    def size(self) -> int:
        return self.message_size


def encoding_of(request: Request) -> Encoding:
    """Return the encoding of a request's response."""
    return request.encoding if isinstance(request, GrpcRequest) else _JSON
