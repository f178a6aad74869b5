"""The list of fuzz targets."""

from collections.abc import Callable
from typing import NamedTuple

from hypothesis import strategies as st

from tests.fuzz import api as doors
from tests.fuzz import data, peers


class Target(NamedTuple):
    """A strategy for almost valid inputs, and a check that must hold for any input."""

    inputs: st.SearchStrategy[bytes]
    check: Callable[[bytes], None]


TARGETS = {
    "handshake": Target(peers.HANDSHAKES, peers.handshake),
    "hello": Target(peers.HELLOS, peers.hello),
    "frames": Target(peers.FRAMES, peers.frames),
    "connection": Target(peers.CONNECTIONS, peers.connection),
    "json": Target(doors.plays(packed=False), doors.http),
    "msgpack": Target(doors.plays(packed=True), doors.http),
    "stream": Target(doors.STREAMS, doors.stream),
    "entry": Target(data.ENTRIES, data.entry),
    "state": Target(data.states(), data.state),
    "snapshot": Target(data.SNAPSHOTS, data.snapshot),
}
