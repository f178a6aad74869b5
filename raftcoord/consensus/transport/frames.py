"""Framing of messages between authenticated members. Does no I/O.

    0       4       8      12                                   12 + length
    ├───────┼───────┼───────┼────────────────────────────────────┤
    │length │ check │ CRC-32│ body: a msgpack array of messages  │
    └───────┴───────┴───────┴────────────────────────────────────┘

The numbers are unsigned and big-endian. `check` is the CRC-32 of the length. Without it, a corrupt
length would be noticed only after that many bytes, which can take an hour on an idle link. The
third field is the CRC-32 of the body.

A message is a map with string keys, and all messages of one turn share a frame. The length is
checked before anything is buffered, and the decoder allocates nothing for elements that are merely
announced.
"""

import struct
import zlib
from collections.abc import Iterator
from functools import lru_cache
from typing import Annotated, Any, get_args

import msgspec

HEADER = struct.Struct("!III")
_LENGTH = struct.Struct("!I")
MESSAGE_LIMIT = 4 << 20
"""Maximum bytes of an encoded message."""
MESSAGES_LIMIT = 4096
"""Maximum messages per frame."""
BODY_LIMIT = MESSAGE_LIMIT + 64
"""Maximum bytes of a body: the largest message plus the array header."""
BUFFER = 64 << 10
"""Bytes of the receive buffer. A larger frame gets a buffer of its own."""
_COMPACT = 4 << 10

_ENCODER = msgspec.msgpack.Encoder()


class BadFrame(Exception):
    """Error for an invalid frame. `reason` is "length", "checksum" or "body"."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class FrameWriter:
    """Buffer of outgoing messages.

    Attributes:
        size: the number of buffered bytes.
        bodies: the encoded messages of each frame.
    """

    def __init__(self) -> None:
        self.size = 0
        self.bodies: list[list[msgspec.Raw]] = []
        self._full_at = 0  # the `size` at which the last frame is full

    def add(self, message: object) -> bool:
        """Encode and buffer a message. Drop it and return False if it exceeds MESSAGE_LIMIT.

        Raises TypeError for values that msgpack cannot encode.
        """
        packed = _ENCODER.encode(message)
        length = len(packed)
        if length > MESSAGE_LIMIT:
            return False
        size = self.size + length
        if size > self._full_at or len(self.bodies[-1]) >= MESSAGES_LIMIT:
            self.bodies.append([msgspec.Raw(packed)])
            self._full_at = self.size + MESSAGE_LIMIT
        else:
            self.bodies[-1].append(msgspec.Raw(packed))
        self.size = size
        return True

    def take(self) -> bytes:
        """Empty the buffer and return its messages as frames, for one write."""
        parts: list[bytes] = []
        for body in self.bodies:
            data = _ENCODER.encode(body)
            length = len(data)
            parts += (HEADER.pack(length, check(length), zlib.crc32(data)), data)
        self.bodies = []
        self._full_at = self.size = 0
        return b"".join(parts)


@lru_cache(maxsize=1024)
def check(length: int) -> int:
    """Return the check field for a body length."""
    return zlib.crc32(_LENGTH.pack(length))


class FrameReader:
    """Frame parser with buffers that the socket fills directly.

    Args:
        shape: the msgspec type of one message. The default yields dicts with unchecked values. A
            union of tagged structs is validated during decoding, so malformed messages are never
            built. Messages with unknown tags come from newer builds and are skipped.
    """

    def __init__(self, shape: Any = dict[str, Any]) -> None:
        self._shape = shape
        self._decoder = _decoder(shape)
        self._buffer = memoryview(bytearray(BUFFER))
        self._start = 0
        self._end = 0
        self._large: memoryview | None = None
        self._crc = 0

    def buffer(self) -> memoryview:
        """Return a non-empty buffer for the next bytes."""
        if self._large is not None:
            return self._large[self._end :]
        if self._start == self._end:
            self._start = self._end = 0
            return self._buffer
        if self._start and BUFFER - self._end < _COMPACT:
            rest = bytes(self._buffer[self._start : self._end])
            self._buffer[: len(rest)] = rest
            self._start, self._end = 0, len(rest)
        return self._buffer[self._end :]

    def received(self, count: int) -> Iterator[list[Any]]:
        """Consume `count` new bytes in `buffer()` and yield the messages of each complete frame.

        Raises BadFrame, after which the reader is unusable.
        """
        self._end += count
        if self._large is not None:
            if self._end < len(self._large):
                return
            body, self._large = self._large, None
            self._start = self._end = 0
            yield self._decode(body, self._crc)
            return
        while (begin := self._start + HEADER.size) <= self._end:
            length, echo, crc = HEADER.unpack_from(self._buffer, self._start)
            if echo != check(length) or not 0 < length <= BODY_LIMIT:
                raise BadFrame("length")
            end = begin + length
            if end > self._end:
                if HEADER.size + length > BUFFER:
                    self._begin_large(begin, length, crc)
                return
            self._start = end
            yield self._decode(self._buffer[begin:end], crc)

    def _begin_large(self, begin: int, length: int, crc: int) -> None:
        """Allocate a dedicated buffer for a large frame, to avoid copying it again."""
        self._large = memoryview(bytearray(length))
        have = self._end - begin
        self._large[:have] = self._buffer[begin : self._end]
        self._start, self._end, self._crc = 0, have, crc

    def _decode(self, body: memoryview, crc: int) -> list[Any]:
        if zlib.crc32(body) != crc:
            raise BadFrame("checksum")
        try:
            return self._decoder.decode(body)
        except msgspec.ValidationError as error:
            return self._skip_unknown(body, error)
        except (ValueError, RecursionError) as error:
            raise BadFrame("body") from error

    def _skip_unknown(self, body: memoryview, error: Exception) -> list[Any]:
        """Decode a body, skipping unknown message types. Raise BadFrame for any other fault."""
        structs = [kind for kind in get_args(self._shape) if isinstance(kind, type(_Kind))]
        kinds = {kind.__struct_config__.tag for kind in structs}
        try:
            messages = _RAW.decode(body)
            known = [raw for raw in messages if _KIND.decode(raw).type in kinds]
            if not kinds or len(known) == len(messages):
                raise BadFrame("body") from error
            decoder = msgspec.msgpack.Decoder(self._shape)
            kept = [decoder.decode(raw) for raw in known]
        except (ValueError, RecursionError) as failure:
            raise BadFrame("body") from failure
        return kept


class _Kind(msgspec.Struct):
    """The type tag of a message."""

    type: str


def _decoder(shape: Any) -> msgspec.msgpack.Decoder[list[Any]]:
    count = msgspec.Meta(min_length=1, max_length=MESSAGES_LIMIT)
    return msgspec.msgpack.Decoder(Annotated[list[shape], count])


_RAW = _decoder(msgspec.Raw)
_KIND = msgspec.msgpack.Decoder(_Kind)
