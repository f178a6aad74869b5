"""What a poller's workers tell each other about the keys that may have killed one of them.

A worker may write only to its ring, so this is `meta["crashes"]` of its member. The cluster keeps
that after the worker's death until its session expires, and then in the ring's recent versions.
Any client can write any meta, so a record of another form counts as absent.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple
from zlib import crc32

from raftcoord.client.pollers.schedule import Key
from raftcoord.client.rings.cache import RingCache
from raftcoord.errors import UnknownVersion, VersionForgotten

MAX_ANNOUNCED: Final = 256
SUSPECTS_BYTES: Final = 1_300
"""What the status and `MAX_ANNOUNCED` ids leave of the 4,096 bytes of a member's meta."""
ID_BYTES: Final = 5
GROUP_BYTES: Final = 12
MAX_DEPARTURES: Final = 16
"""Earlier versions of the ring that a starting worker reads."""
_HASH_BITS: Final = 24

Members = Mapping[str, Mapping[str, Any]]
"""The members of one version of a ring, by their ids."""


class Suspicion(NamedTuple):
    """The evidence against a key.

    Attributes:
        strikes: workers in a row that have died after they had announced it.
        due: Unix time of its next round. A wrong clock changes only that delay.
    """

    strikes: int
    due: int


class CrashRecord(NamedTuple):
    """One worker's record. It has ids, because a key may be long or secret.

    Attributes:
        announced: the keys on probation whose rounds may be running. None once the worker has
            begun an orderly stop, and for a member that keeps no record.
    """

    announced: list[int] | None
    suspects: Mapping[int, Suspicion]

    @classmethod
    def of(cls, member: Mapping[str, Any]) -> "CrashRecord":
        """Return the record of a member as the API lists it."""
        try:
            found = member["meta"]["crashes"]
            suspects = {
                int(each): Suspicion(strikes=int(strikes), due=int(due))
                for strikes, due, ids in found["suspects"]
                for each in ids
            }
            announced = found["announced"]
            return cls(None if announced is None else list(map(int, announced)), suspects)
        except (KeyError, TypeError, ValueError):
            return cls(None, {})

    def encoded(self) -> dict[str, Any]:
        """Return the value for `meta["crashes"]`, with as many of the gravest suspects as fit."""
        groups: defaultdict[Suspicion, list[int]] = defaultdict(list)
        room = SUSPECTS_BYTES
        for each in sorted(self.suspects, key=self.suspects.__getitem__, reverse=True):
            suspicion = self.suspects[each]
            room -= ID_BYTES if suspicion in groups else ID_BYTES + GROUP_BYTES
            if room < 0:
                break
            groups[suspicion].append(each)
        suspects = [[*suspicion, ids] for suspicion, ids in groups.items()]
        return {"announced": self.announced, "suspects": suspects}


def id_of(key: Key) -> int:
    """Return 32 bits for a key. Of 20,000 keys, a given one shares them with a chance of 5e-6."""
    return key.partition << _HASH_BITS | crc32(key.text.encode()) % (1 << _HASH_BITS)


def partition_in(key_id: int) -> int:
    """Return the partition of the key with this id."""
    return key_id >> _HASH_BITS


async def last_departures(cache: RingCache, ring: Mapping[str, Any]) -> Iterable[Members]:
    """Return the members of a ring before each departure with which its history ends, and now.

    A worker that starts after all others have died and expired finds their records only there.
    """
    found = [_members_of(ring)]
    with suppress(UnknownVersion, VersionForgotten):
        for version in range(ring["version"] - 1, 0, -1)[:MAX_DEPARTURES]:
            earlier = _members_of(await cache.poll(version))
            if len(earlier) <= len(found[-1]):
                break
            found.append(earlier)
    return reversed(found)


def _members_of(ring: Mapping[str, Any]) -> Members:
    return {member["id"]: member for member in ring.get("members", ())}
