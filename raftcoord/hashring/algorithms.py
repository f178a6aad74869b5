"""The three algorithms that place members and keys on a ring.

| id | position of a key | points of a member |
|---|---|---|
| md5 | MD5 of the key, 128 bits | MD5 of id + str(i) |
| xxh64 | XXH64 with seed 0, 64 bits | XXH64 of id + str(i) |
| ketama | first quarter of its MD5, little-endian | all quarters of MD5 of id + "-" + str(i) |

A member has virtual_nodes × weight points, rounded half up and at least one. In a ketama ring it
has its weighted share of virtual_nodes × members, rounded down to a multiple of four.

Strings are hashed as UTF-8, and i counts from 0. Positions are written as zero-padded lower-case
hexadecimal.

ketama matches libmemcached 1.1 with MEMCACHED_BEHAVIOR_KETAMA_WEIGHTED. There a server has 160
points and is named `host` on port 11211, otherwise `host:port`. The point counts depend on the
weights of all members and are computed in single precision. As a result, a new member with a
different weight can take a few points from the others, 25 or 100 equal members have 156 points each
instead of 160, and a member with a very small weight may have none.
"""

from collections.abc import Callable, Mapping
from functools import cache
from math import floor, fsum
from struct import Struct
from typing import NamedTuple

from raftcoord.errors import Malformed
from raftcoord.shared.arguments import name, shown

try:  # Bypassing OpenSSL is four times as fast.
    from _md5 import md5  # type: ignore[import-not-found]
except ImportError:  # not every Python has this module
    from hashlib import md5

_single = Struct("<f")
_from_bytes = int.from_bytes  # each access would create a bound method
UNENCODABLE = (AttributeError, UnicodeEncodeError)
"""Raised by `key.encode()` if the key is not a `str` or has lone surrogates. Lookups catch it
because a check of each key would take longer than the search."""


class Algorithm(NamedTuple):
    """Algorithm that places members and keys on a ring.

    Attributes:
        id: `md5`, `xxh64` or `ketama`.
        width: size of a position in bytes.
        virtual_nodes: default number of points for a member of weight 1.
        locate: returns a key's position, big-endian so that the bytes sort numerically.
        points: returns a member's points numbered `first` to `end` - 1.
        relative: whether a member's point count depends on the other members' weights.
    """

    id: str
    width: int
    virtual_nodes: int
    locate: Callable[[bytes], bytes]
    points: Callable[[bytes, int, int], list[bytes]]
    relative: bool

    def counts(self, weights: Mapping[str, float], virtual_nodes: int) -> dict[str, int]:
        """Return the number of points of each member."""
        if self.relative:
            return _shares(weights, virtual_nodes)
        return {member: point_count(virtual_nodes, weight) for member, weight in weights.items()}


def point_count(virtual_nodes: int, weight: float) -> int:
    """Return the number of points of a member with this weight."""
    return max(1, floor(virtual_nodes * weight + 0.5))


def _shares(weights: Mapping[str, float], virtual_nodes: int) -> dict[str, int]:
    # Round each step to single precision, like libmemcached's update_continuum(). Otherwise one
    # member in a few hundred would be off by four points.
    total, members = _rounded(fsum(weights.values())), len(weights)
    counts = {}
    for weight in dict.fromkeys(weights.values()):
        part = _rounded(_rounded(weight) / total)
        groups = _rounded(_rounded(_rounded(part * virtual_nodes) / 4) * members)
        counts[weight] = floor(groups) * 4
    return {member: counts[weight] for member, weight in weights.items()}


def _rounded(value: float) -> float:
    (single,) = _single.unpack(_single.pack(value))
    return float(single)


def _md5_locate(text: bytes) -> bytes:
    return bytes(md5(text, usedforsecurity=False).digest())


def md5_number(text: bytes) -> int:
    """Return a key's position under `md5`, in one call instead of two."""
    return _from_bytes(md5(text, usedforsecurity=False).digest())


def _md5_points(member: bytes, first: int, end: int) -> list[bytes]:
    return [
        md5(b"%b%d" % (member, number), usedforsecurity=False).digest()
        for number in range(first, end)
    ]


@cache
def _xxh64() -> Callable[[bytes], bytes]:
    # Imported lazily: raftcoord.simple needs only md5 and has no dependencies.
    from xxhash import xxh64_digest

    return xxh64_digest


def _xxh64_locate(text: bytes) -> bytes:
    return _xxh64()(text)


def _xxh64_points(member: bytes, first: int, end: int) -> list[bytes]:
    digest = _xxh64()
    return [digest(b"%b%d" % (member, number)) for number in range(first, end)]


def _ketama_locate(text: bytes) -> bytes:
    return _md5_locate(text)[3::-1]


def _ketama_points(member: bytes, first: int, end: int) -> list[bytes]:
    result = []
    for group in range(first // 4, end // 4):
        digest = _md5_locate(b"%b-%d" % (member, group))
        result += [digest[3::-1], digest[7:3:-1], digest[11:7:-1], digest[:11:-1]]
    return result


ALGORITHMS = {
    algorithm.id: algorithm
    for algorithm in (
        Algorithm("md5", 16, 128, _md5_locate, _md5_points, relative=False),
        Algorithm("xxh64", 8, 128, _xxh64_locate, _xxh64_points, relative=False),
        Algorithm("ketama", 4, 160, _ketama_locate, _ketama_points, relative=True),
    )
}
"""The algorithms by id."""


def algorithm_of(name: str) -> Algorithm:
    """Return an algorithm by its id. Raises Malformed."""
    try:
        return ALGORITHMS[name]
    except (KeyError, TypeError):
        allowed = " | ".join(ALGORITHMS)
        text = f"algorithm is {shown(name)}; allowed: {allowed}"
        raise Malformed(text, field="algorithm", allowed=allowed) from None


def _encoded(what: str, text: str) -> bytes:
    try:
        return text.encode()
    except UNENCODABLE:
        name(what, text)
        raise


def position(text: str, algorithm: str = "md5") -> int:
    """Return the position of a key on the ring."""
    return int.from_bytes(algorithm_of(algorithm).locate(_encoded("key", text)))


def position_hex(text: str, algorithm: str = "md5") -> str:
    """Return the position of a key in hexadecimal."""
    return algorithm_of(algorithm).locate(_encoded("key", text)).hex()


def points(member: str, count: int, algorithm: str = "md5") -> list[int]:
    """Return a member's first `count` points, in the order in which they are generated."""
    found = algorithm_of(algorithm).points(_encoded("member", member), 0, count)
    return [int.from_bytes(point) for point in found]
