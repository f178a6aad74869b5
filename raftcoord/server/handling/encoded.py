"""Values that are encoded once and sent to many clients, as JSON or as MessagePack."""

from operator import attrgetter
from typing import Any

import msgspec

to_json = msgspec.json.Encoder(enc_hook=attrgetter("json")).encode
to_msgpack = msgspec.msgpack.Encoder(enc_hook=attrgetter("msgpack")).encode


class Encoded:
    """Both encodings of a value. `to_json` and `to_msgpack` copy them into their output."""

    __slots__ = ("json", "msgpack")

    def __init__(self, value: Any) -> None:
        self.json = msgspec.Raw(to_json(value))
        self.msgpack = msgspec.Raw(to_msgpack(value))
